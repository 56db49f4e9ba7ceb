{{- $files := dict "koios.yml" (include "koios.config" .) }}
{{- with include "koios.operatorSpec" . }}{{ $_ := set $files "prometheus-spec" . }}{{ end }}
{{- if .Values.mixin.rules }}
{{- $files = merge $files ((.Files.Glob "mixin/rules/*.yml").AsConfig | fromYaml) }}
{{- end }}
{{- range $name, $content := .Values.ruleFiles }}
{{- if has $name (list "koios.yml" "prometheus-spec") }}{{ fail (printf "ruleFiles: %s is the name of a configuration file. Choose another name" $name) }}{{ end }}
{{- $_ := set $files $name (include "koios.file" $content) }}
{{- end }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "koios.name" . }}
  {{- include "koios.metadata" . | nindent 2 }}
data:
  {{- toYaml $files | nindent 2 }}
