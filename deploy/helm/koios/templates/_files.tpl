{{/*
The files of the pods. Text of the user is never parsed and written again, because Helm would turn NO into false and 1.10
into 1.1. What the chart adds to a text is an overlay, which Koios merges.
*/}}

{{/* A file that the values give as a mapping, or as text (--set-file). */}}
{{- define "koios.file" -}}
{{- if kindIs "string" . }}{{ trimPrefix "\ufeff" . }}
{{- /* toYaml takes these characters for line breaks, and Koios does not. */}}
{{- else if regexMatch `\\u202[89]|\x{85}` (toJson .) }}{{ toPrettyJson . }}
{{- else }}{{ toYaml . | println }}{{ end -}}
{{- end }}

{{/* The overlay for additionalScrapeConfigs, if that is text. */}}
{{- define "koios.additionalJobs" -}}
{{- $jobs := .Values.prometheusSpec.additionalScrapeConfigs }}
{{- if and $jobs (kindIs "string" $jobs) -}}
scrape_configs: {{- regexReplaceAll `(?m)^(---|\.\.\.)(\s|$)` (include "koios.file" $jobs) "$2" | nindent 2 }}
{{- end }}
{{- end }}

{{/* The texts that have jobs, for searching only. Without its zero bytes, UTF-16 can be searched too. */}}
{{- define "koios.searchableText" -}}
{{- if kindIs "string" .Values.config }}{{ replace "\x00" "" .Values.config | println }}{{ end }}
{{- include "koios.additionalJobs" . }}
{{- end }}

{{/* The names of the jobs in a text, as a JSON list. Helm cannot parse all that Koios takes, such as a label with the value .inf. */}}
{{- define "koios.jobNames" -}}
{{- $names := list }}
{{- $jobs := (fromYaml .).scrape_configs }}
{{- if kindIs "slice" $jobs }}
  {{- range $jobs }}{{ if kindIs "map" . }}{{ $names = append $names .job_name }}{{ end }}{{ end }}
{{- else }}
  {{- range regexFindAll `job_name["']?\s*:\s*["']?[^\s"',}]+` (regexReplaceAll `(^|\s)#.*` (replace "\x00" "" .) "") -1 }}
    {{- $names = append $names (regexFind `[^\s"']+$` .) }}
  {{- end }}
{{- end }}
{{- toJson $names }}
{{- end }}

{{/*
`prometheusSpec` and the jobs and rule files of the chart, together with `config` if that is a mapping. A job of the user
replaces one with the same name.
*/}}
{{- define "koios.config" -}}
{{- $config := dict }}
{{- $names := include "koios.jobNames" (include "koios.additionalJobs" .) | fromJsonArray }}
{{- if kindIs "string" .Values.config }}
  {{- $names = concat $names (include "koios.jobNames" .Values.config | fromJsonArray) }}
{{- else }}
  {{- $config = .Values.config | default dict | deepCopy }}
{{- end }}
{{- include "koios.addPrometheusSpec" (list . $config) }}
{{- $jobs := $config.scrape_configs | default list }}
{{- range $jobs }}{{ $names = append $names .job_name }}{{ end }}
{{- range include "koios.jobs" . | fromYamlArray }}
{{- if not (has .job_name $names) }}{{ $jobs = append $jobs . }}{{ end }}
{{- end }}
{{- $files := $config.rule_files | default list }}
{{- if .Values.mixin.rules }}{{ $files = append $files "koios-*.rules.yml" }}{{ end }}
{{- range $name, $_ := .Values.ruleFiles }}{{ $files = append $files $name }}{{ end }}
{{- $_ := set $config "scrape_configs" $jobs }}
{{- $_ := set $config "rule_files" (uniq $files) }}
{{- include "koios.file" $config }}
{{- end }}

{{/* The files of /etc/koios/config in base64, as a JSON object. */}}
{{- define "koios.files" -}}
{{- $files := dict "koios.yml" (include "koios.config" .) }}
{{- if kindIs "string" .Values.config }}{{ $files = dict "koios.yml" .Values.config "chart-overlay" (get $files "koios.yml") }}{{ end }}
{{- with include "koios.additionalJobs" . }}{{ $_ := set $files "additional-jobs" . }}{{ end }}
{{- with include "koios.operatorSpec" . }}{{ $_ := set $files "prometheus-spec" . }}{{ end }}
{{- if .Values.mixin.rules }}
{{- range $path, $_ := .Files.Glob "mixin/rules/*.yml" }}{{ $_ := set $files (base $path) ($.Files.Get $path) }}{{ end }}
{{- end }}
{{- range $name, $content := .Values.ruleFiles }}
{{- if has $name (list "koios.yml" "chart-overlay" "additional-jobs" "prometheus-spec") }}
{{- fail (printf "ruleFiles: %s is the name of a configuration file. Choose another name" $name) }}
{{- end }}
{{- $_ := set $files $name $content }}
{{- end }}
{{- range $name, $content := $files }}{{ $_ := set $files $name (include "koios.file" $content | b64enc) }}{{ end }}
{{- toJson $files }}
{{- end }}

{{/* The same for /etc/koios/objstore. */}}
{{- define "koios.objstoreFiles" -}}
{{- dict .Values.objectStore.key (include "koios.file" .Values.objectStore.config | b64enc) | toJson }}
{{- end }}

{{/* The names of the objects with these files, as a JSON object. Other content has another name, so the files of a pod never change. */}}
{{- define "koios.stored" -}}
{{- $name := include "koios.name" . }}
{{- $names := dict "config" (printf "%s-config-%.10s" $name (include "koios.files" . | sha256sum)) }}
{{- if .Values.objectStore.config }}
{{- $_ := set $names "objstore" (printf "%s-objstore-%.10s" $name (include "koios.objstoreFiles" . | sha256sum)) }}
{{- end }}
{{- toJson $names }}
{{- end }}

{{/* The ConfigMap or Secret for such files. Takes the context, the kind, the name and the files. */}}
{{- define "koios.store" }}
{{- $content := dict "data" dict "binaryData" dict }}
{{- range $name, $encoded := index . 3 }}
  {{- $text := b64dec $encoded }}
  {{- /* Helm removes "<no value>" from its output, and its YAML does not keep every character. */}}
  {{- $isUnusual := regexMatch `<no value>|\x{FFFD}|[^\t\r\n \pL\pM\pN\pP\pS]` $text }}
  {{- if eq (index $ 1) "Secret" }}
    {{- $_ := set $content.data $name $encoded }}
  {{- else if or $isUnusual (ne $text (get (dict "text" $text | toYaml | println | fromYaml) "text" | toString)) }}
    {{- $_ := set $content.binaryData $name $encoded }}
  {{- else }}
    {{- $_ := set $content.data $name $text }}
  {{- end }}
{{- end }}
{{- if not $content.binaryData }}{{ $_ := unset $content "binaryData" }}{{ end }}
---
apiVersion: v1
kind: {{ index . 1 }}
metadata:
  name: {{ index . 2 }}
  {{- include "koios.metadata" (index . 0) | nindent 2 }}
  annotations:
    argocd.argoproj.io/sync-options: PruneLast=true
{{ set $content "immutable" true | toYaml }}
{{- end }}

{{/*
One line for each place where Koios expects text, but Helm has read a number or a boolean from the values. Takes the path,
the value, and whether text is expected.
*/}}
{{- define "koios.unquoted" -}}
{{- $path := index . 0 }}
{{- $value := index . 1 }}
{{- if or (kindIs "map" $value) (kindIs "slice" $value) }}
  {{- range $key, $inner := $value }}
    {{- $isText := regexMatch `(labels|annotations|params|headers|regex|replacement|name|password|credentials|token|secret|_key|_id|bucket|prefix)$` (toString $key) }}
    {{- $isText = and $isText (not (has $key (list "honor_labels" "filter_external_labels"))) }}
    {{- include "koios.unquoted" (list (printf "%s.%v" $path $key) $inner (or (index $ 2) $isText)) }}
  {{- end }}
{{- else if and (index . 2) (or (kindIs "bool" $value) (kindIs "float64" $value)) }}
  {{ $path }}
{{- end }}
{{- end }}
