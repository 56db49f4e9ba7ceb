{{- /* ConfigMaps that the sidecars of Grafana's chart find by their labels. */}}
{{- $grafana := .Values.grafana | default dict }}
{{- $namespace := $grafana.namespace | default .Release.Namespace }}
{{- /* Releases in other namespaces may have the same name. */}}
{{- $id := printf "%s-%s" (include "koios.name" .) .Release.Namespace }}
{{- $name := ternary (include "koios.name" .) $id (eq $namespace .Release.Namespace) }}
{{- if .Values.mixin.dashboards }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-dashboards
  namespace: {{ quote $namespace }}
  labels:
    {{- include "koios.selector" . | nindent 4 }}
    grafana_dashboard: "1"
data:
  {{- (.Files.Glob "mixin/dashboards/*.json").AsConfig | nindent 2 }}
{{- end }}
{{- if ($grafana.datasource).enabled }}
{{- $global := (include "koios.file" .Values.config | fromYaml).global }}
{{- $interval := .Values.prometheusSpec.scrapeInterval | default ($global).scrape_interval | default "1m" | toString }}
{{- /* Grafana takes only one unit. */}}
{{- if not (regexMatch `^\d+[a-z]+$` $interval) }}
{{- $now := now }}
{{- $interval = printf "%ds" (sub (dateModify $interval $now | unixEpoch) (unixEpoch $now) | max 1) }}
{{- end }}
{{- $source := dict "name" "Koios" "type" "prometheus" "access" "proxy" "url" (include "koios.serviceUrl" .) }}
{{- $_ := set $source "uid" (printf "koios-%.10s" (sha256sum $id)) }}
{{- $_ := set $source "jsonData" (dict "httpMethod" "POST" "timeInterval" $interval "timeout" 130) }}
{{- $source = mergeOverwrite $source (omit $grafana.datasource "enabled") }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-datasource
  namespace: {{ quote $namespace }}
  labels:
    {{- include "koios.selector" . | nindent 4 }}
    grafana_datasource: "1"
data:
  {{ $id }}.yaml: | {{- dict "apiVersion" 1 "datasources" (list $source) | toYaml | nindent 4 }}
{{- end }}
