{{- $stored := include "koios.stored" . | fromJson }}
{{- include "koios.store" (list . "ConfigMap" $stored.config (include "koios.files" . | fromJson)) }}
{{- with $stored.objstore }}
{{- if $.Values.objectStore.existingSecret }}{{ fail "objectStore: set config or existingSecret, not both" }}{{ end }}
{{- include "koios.store" (list $ "Secret" . (include "koios.objstoreFiles" $ | fromJson)) }}
{{- end }}

{{- /* Files that a pod still has stay in the release, so that it can restart while a rollout is under way or stuck. */}}
{{- $name := include "koios.name" . }}
{{- $seen := values $stored }}
{{- if .Release.IsUpgrade }}
{{- range (lookup "v1" "Pod" .Release.Namespace "").items }}
{{- range .spec.volumes }}
  {{- $used := (.configMap).name | default (.secret).secretName | default "" }}
  {{- if and (regexMatch (printf "^%s(-config|-objstore)?(-[0-9a-f]{10})?$" $name) $used) (not (has $used $seen)) }}
    {{- $seen = append $seen $used }}
    {{- $object := lookup "v1" (ternary "ConfigMap" "Secret" (hasKey . "configMap")) $.Release.Namespace $used }}
    {{- $labels := ($object.metadata).labels | default dict }}
    {{- $owner := dig "metadata" "annotations" "meta.helm.sh/release-name" "" $object }}
    {{- if and (eq $owner $.Release.Name) (eq (get $labels "app.kubernetes.io/name") "koios") }}
      {{- $kept := pick $object "apiVersion" "kind" "immutable" "data" "binaryData" }}
      {{- $_ := set $kept "metadata" (pick $object.metadata "name" "namespace" "labels") }}
---
{{ toYaml $kept }}
    {{- end }}
  {{- end }}
{{- end }}
{{- end }}
{{- end }}
