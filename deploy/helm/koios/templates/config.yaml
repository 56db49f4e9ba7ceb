{{- $files := dict "koios.yml" (include "koios.config" .) }}
{{- if .Values.mixin.rules }}
{{- $files = merge $files ((.Files.Glob "mixin/rules/*.yml").AsConfig | fromYaml) }}
{{- end }}
{{- range $name, $content := .Values.ruleFiles }}
{{- if eq $name "koios.yml" }}{{ fail "ruleFiles: koios.yml is the name of the configuration. Choose another name" }}{{ end }}
{{- $_ := set $files $name (include "koios.file" $content) }}
{{- end }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "koios.name" . }}
  {{- include "koios.metadata" . | nindent 2 }}
data:
  {{- toYaml $files | nindent 2 }}
