{{- if .Values.networkPolicy.enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "koios.name" . }}
  {{- include "koios.metadata" . | nindent 2 }}
spec:
  podSelector:
    matchLabels: {{- include "koios.selector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports: [{port: 9090}]
    - ports: [{port: 10901}, {port: 7946}, {port: 7946, protocol: UDP}]
      from:
        - podSelector:
            matchLabels: {{- include "koios.selector" . | nindent 14 }}
    {{- with .Values.networkPolicy.grpcFrom }}
    - ports: [{port: 10901}]
      from: {{- toYaml . | nindent 8 }}
    {{- end }}
{{- end }}
