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

{{/* `externalUrl`, or else the first host of an Ingress that has all paths. A Gateway does not tell its scheme. */}}
{{- define "koios.externalUrl" -}}
{{- $ingress := .Values.ingress | default dict }}
{{- $host := $ingress.hosts | default (list "*") | first }}
{{- if .Values.externalUrl }}{{ .Values.externalUrl }}
{{- else if and $ingress.enabled (not (contains "*" $host)) (has "/" ($ingress.paths | default (list "/"))) -}}
http{{ if $ingress.tlsSecret }}s{{ end }}://{{ $host }}
{{- end }}
{{- end }}

{{- define "koios.serviceUrl" -}}
{{ .Values.probeHttpGet.scheme | default "http" | lower }}://{{ include "koios.name" . }}.{{ .Release.Namespace }}.svc:{{ .Values.service.port }}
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
