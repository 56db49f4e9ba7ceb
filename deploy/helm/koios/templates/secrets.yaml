{{- if not .Values.cluster.existingSecret }}
{{- $name := printf "%s-cluster" (include "koios.name" .) }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  {{- include "koios.metadata" . | nindent 2 }}
data:
  {{- /* An upgrade keeps the secret: pods with a new one could not join the others. */}}
  secret: {{ lookup "v1" "Secret" .Release.Namespace $name | dig "data" "secret" (randAlphaNum 48 | b64enc) }}
{{- end }}
