{{- if .Values.mixin.dashboards }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "koios.name" . }}-dashboards
  {{- include "koios.metadata" . | nindent 2 }}
    grafana_dashboard: "1"
data:
  {{- (.Files.Glob "mixin/dashboards/*.json").AsConfig | nindent 2 }}
{{- end }}
