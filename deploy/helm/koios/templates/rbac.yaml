{{- if .Values.serviceAccount.create }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ include "koios.serviceAccount" . }}
  {{- include "koios.metadata" . | nindent 2 }}
  {{- with .Values.serviceAccount.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
{{- end }}
{{- if .Values.rbac.create }}
{{- include "koios.role" (list . "stop" .Release.Namespace "koios.stopRules") }}
{{- $watched := list .Release.Namespace }}
{{- if .Values.operatorObjects.enabled }}
{{- $watched = concat $watched .Values.operatorObjects.namespaces | uniq }}
{{- range include "koios.operatorNamespaces" . | fromJsonArray | default (list "") }}
{{- include "koios.role" (list $ "operator-objects" . "koios.operatorRules") }}
{{- end }}
{{- end }}
{{- range ternary (list "") $watched .Values.rbac.clusterWide }}
{{- include "koios.role" (list $ "discovery" . "koios.discoveryRules") }}
{{- end }}
{{- end }}
