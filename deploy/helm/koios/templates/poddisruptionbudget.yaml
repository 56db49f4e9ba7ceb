{{- if .Values.podDisruptionBudget.enabled }}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "koios.name" . }}
  {{- include "koios.metadata" . | nindent 2 }}
spec:
  # An evicted pod counts as unavailable while it waits for `safe-to-stop`, and until its successor has joined.
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "koios.selector" . | nindent 6 }}
{{- end }}
