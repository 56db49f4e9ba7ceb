{{/* What `prometheusSpec` becomes: sections of the configuration, settings for the operator's objects, and volumes. */}}

{{/*
A value of the operator in the spelling of a configuration file, as the field "value" of a JSON object. Takes a dict with
"value" and "mounts". A reference to a key of a Secret or ConfigMap becomes a file, and is noted in "mounts".
*/}}
{{- define "koios.converted" -}}
{{- $mounts := .mounts }}
{{- $result := .value }}
{{- if kindIs "slice" .value }}
  {{- $result = list }}
  {{- range .value }}
    {{- $result = append $result (include "koios.converted" (dict "value" . "mounts" $mounts) | fromJson).value }}
  {{- end }}
{{- else if kindIs "map" .value }}
  {{- $result = dict }}
  {{- $renamed := dict "azureAd" "azuread" "keySecret" "key" "messageVersion" "protobuf_message" "retryOnRateLimit" "retry_on_http_429" "useFIPSSTSEndpoint" "use_fips_sts_endpoint" }}
  {{- range $field, $value := .value }}
    {{- $key := get $renamed $field | default (regexReplaceAll "([a-z0-9])([A-Z])" $field "${1}_${2}" | lower) }}
    {{- $map := ternary $value (dict) (kindIs "map" $value) }}
    {{- $reference := $map.secret | default $map.configMap | default $map }}
    {{- if and (has $field (list "sigv4" "sdk" "managedIdentity")) (kindIs "map" $value) (empty $value) }}
      {{- /* An empty section means the credentials of the environment. */}}
      {{- $_ := set $result $key dict }}
    {{- else if or (eq $field "maxRetries") (and (empty $value) (not (kindIs "bool" $value)) (not (has $field (list "replacement" "separator")))) }}
    {{- else if has $field (list "headers" "endpointParams" "requiredMatchers") }}
      {{- $_ := set $result $key $value }}
    {{- else if eq $field "action" }}
      {{- $_ := set $result $key (lower $value) }}
    {{- else if eq $field "messageVersion" }}
      {{- $_ := set $result $key (ternary "io.prometheus.write.v2.Request" "prometheus.WriteRequest" (eq $value "V2.0")) }}
    {{- else if or (has $field (list "proxyConnectHeader" "accessKey" "oauth")) (and (eq $field "clientId") $map) }}
      {{- fail (printf "prometheusSpec: %s of remoteWrite or remoteRead cannot come from a Secret or ConfigMap. Write this entry into `config`" $field) }}
    {{- else if hasKey $reference "key" }}
      {{- $directory := printf "%s/%s" (ternary "configmaps" "secrets" (hasKey $map "configMap")) $reference.name }}
      {{- $_ := set $mounts $directory true }}
      {{- $_ := set $result (print $key "_file") (printf "/etc/prometheus/%s/%s" $directory $reference.key) }}
    {{- else }}
      {{- $_ := set $result $key (include "koios.converted" (dict "value" $value "mounts" $mounts) | fromJson).value }}
    {{- end }}
  {{- end }}
{{- end }}
{{- toJson (dict "value" $result) }}
{{- end }}

{{/* A JSON object with "remote_write", "remote_read", and the "mounts" below /etc/prometheus, where the operator has them. */}}
{{- define "koios.remotes" -}}
{{- $spec := .Values.prometheusSpec }}
{{- $result := dict "mounts" dict }}
{{- range $spec.secrets }}{{ $_ := set $result.mounts (print "secrets/" .) true }}{{ end }}
{{- range $spec.configMaps }}{{ $_ := set $result.mounts (print "configmaps/" .) true }}{{ end }}
{{- range list "Write" "Read" }}
  {{- $entries := concat (get $spec (print "remote" .) | default list) (get $spec (print "additionalRemote" .) | default list) }}
  {{- $converted := include "koios.converted" (dict "value" $entries "mounts" $result.mounts) | fromJson }}
  {{- $_ := set $result (print "remote_" (lower .)) $converted.value }}
{{- end }}
{{- toJson $result }}
{{- end }}

{{/* Adds `prometheusSpec` to a configuration. Takes the context and the configuration, which it changes. */}}
{{- define "koios.addPrometheusSpec" -}}
{{- $spec := (index . 0).Values.prometheusSpec }}
{{- $config := index . 1 }}
{{- $global := $config.global | default dict }}
{{- $fields := pick $spec "scrapeInterval" "scrapeTimeout" "evaluationInterval" "ruleQueryOffset" "bodySizeLimit" "sampleLimit" "targetLimit" "labelLimit" "labelNameLengthLimit" "labelValueLengthLimit" "keepDroppedTargets" "scrapeProtocols" "scrapeNativeHistograms" "convertClassicHistogramsToNHCB" }}
{{- $_ := set $fields "alwaysScrapeClassicHistograms" $spec.scrapeClassicHistograms }}
{{- range $key, $value := (include "koios.converted" (dict "value" $fields) | fromJson).value }}
  {{- if $value }}{{ $_ := set $global $key $value }}{{ end }}
{{- end }}
{{- with $spec.externalLabels }}{{ $_ := set $global "external_labels" (merge (deepCopy .) ($global.external_labels | default dict)) }}{{ end }}
{{- $jobs := $spec.additionalScrapeConfigs }}
{{- if kindIs "string" $jobs }}{{ $jobs = list }}{{ end }}
{{- $alerting := $config.alerting | default dict }}
{{- $remotes := include "koios.remotes" (index . 0) | fromJson }}
{{- range list (list $config "scrape_configs" $jobs) (list $config "remote_write" $remotes.remote_write) (list $config "remote_read" $remotes.remote_read) (list $alerting "alertmanagers" $spec.additionalAlertManagerConfigs) (list $alerting "alert_relabel_configs" $spec.additionalAlertRelabelConfigs) }}
  {{- if index . 2 }}{{ $_ := set (index . 0) (index . 1) (concat (get (index . 0) (index . 1) | default list) (index . 2)) }}{{ end }}
{{- end }}
{{- with $global }}{{ $_ := set $config "global" . }}{{ end }}
{{- with $alerting }}{{ $_ := set $config "alerting" . }}{{ end }}
{{- end }}

{{/* The file for --kubernetes.operator-objects.prometheus-spec; empty if it is not needed. */}}
{{- define "koios.operatorSpec" -}}
{{- $spec := .Values.prometheusSpec }}
{{- $file := dict }}
{{- range $field, $value := $spec }}
  {{- if and $value (regexMatch "^(serviceDiscoveryRole|scrapeClasses|podTargetLabels|arbitraryFS.*|override.*|.*[eE]nforce.*|.*NamespaceSelectors?)$" $field) }}
    {{- $_ := set $file $field $value }}
  {{- end }}
{{- end }}
{{- range list "rule" "serviceMonitor" "podMonitor" "probe" "scrapeConfig" }}
  {{- $field := print . "Selector" }}
  {{- if or (get $spec $field) (eq (get $spec (print $field "NilUsesHelmValues") | toString) "false") }}
    {{- $_ := set $file $field (get $spec $field | default dict) }}
  {{- end }}
{{- end }}
{{- if and $file (not .Values.operatorObjects.enabled) }}
  {{- fail (printf "prometheusSpec: %s needs operatorObjects.enabled" (keys $file | sortAlpha | first)) }}
{{- end }}
{{- with $file }}{{ toYaml . }}{{ end }}
{{- end }}
