{{/* At most 52 characters, because a label of each pod has this name and a hash. */}}
{{- define "koios.name" -}}
{{- $name := ternary .Release.Name (printf "%s-koios" .Release.Name) (contains "koios" .Release.Name) -}}
{{- .Values.fullnameOverride | default $name | replace "." "-" | trunc 52 | trimSuffix "-" -}}
{{- end }}

{{- define "koios.selector" -}}
app.kubernetes.io/name: koios
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{/* Metadata without the name. Further labels may follow. */}}
{{- define "koios.metadata" -}}
namespace: {{ .Release.Namespace | quote }}
labels:
  {{- include "koios.selector" . | nindent 2 }}
{{- end }}

{{- define "koios.serviceAccount" -}}
{{- .Values.serviceAccount.name | default (ternary (include "koios.name" .) "default" .Values.serviceAccount.create) -}}
{{- end }}

{{/* A file that the values give as a mapping, or as text (--set-file). */}}
{{- define "koios.file" -}}
{{- if kindIs "string" . }}{{ trimPrefix "\ufeff" . }}{{ else }}{{ toYaml . }}{{ end -}}
{{- end }}

{{/* The namespaces of operator objects as a JSON list; empty for all. */}}
{{- define "koios.operatorNamespaces" -}}
{{- .Values.operatorObjects.namespaces | default (ternary (list) (list .Release.Namespace) .Values.rbac.clusterWide) | uniq | toJson -}}
{{- end }}

{{- define "koios.antiAffinity" -}}
{{- $term := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" (dict "matchLabels" (include "koios.selector" . | fromYaml)) -}}
{{- if eq .Values.antiAffinity "required" -}}
podAntiAffinity:
  requiredDuringSchedulingIgnoredDuringExecution: [{{ toJson $term }}]
{{- else if eq .Values.antiAffinity "preferred" -}}
podAntiAffinity:
  preferredDuringSchedulingIgnoredDuringExecution: [{weight: 100, podAffinityTerm: {{ toJson $term }}}]
{{- end -}}
{{- end }}
