{{/*
What the pods of the nodes and the pod of the check have in common.
With --reuse-values, a release of an earlier chart lacks the newer sections of the values. Hence (.Values.section).key.
*/}}

{{- define "koios.podSettings" -}}
# They would be variables that begin with KOIOS_, as those of the flags do.
enableServiceLinks: false
{{- $security := deepCopy (.Values.podSecurityContext | default dict) }}
{{- /* OpenShift chooses the user and the groups, and its restricted policy refuses any others. */}}
{{- if .Capabilities.APIVersions.Has "security.openshift.io/v1" }}
{{- range list "runAsUser" "runAsGroup" "fsGroup" }}
{{- if eq (get $security . | toString) "65532" }}{{ $_ := unset $security . }}{{ end }}
{{- end }}
{{- end }}
securityContext: {{- toYaml $security | nindent 2 }}
{{- range $key := list "imagePullSecrets" "nodeSelector" "tolerations" "priorityClassName" }}
{{- with get $.Values $key }}{{ dict $key . | toYaml | nindent 0 }}{{ end }}
{{- end }}
{{- end }}

{{- define "koios.containerSettings" -}}
image: "{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion | replace "+" "_" }}"
imagePullPolicy: {{ .Values.image.pullPolicy }}
securityContext: {{- toYaml .Values.securityContext | nindent 2 }}
terminationMessagePolicy: FallbackToLogsOnError
{{- with .Values.objectStore.envSecret }}
envFrom: [{secretRef: {name: {{ quote . }}}}]
{{- end }}
volumeMounts:
  - {name: data, mountPath: /var/lib/koios}
  - {name: config, mountPath: /etc/koios/config, readOnly: true}
  - {name: cluster, mountPath: /etc/koios/cluster, readOnly: true}
  {{- if or .Values.objectStore.config .Values.objectStore.existingSecret }}
  - {name: objstore, mountPath: /etc/koios/objstore, readOnly: true}
  {{- end }}
  {{- if (.Values.objectStore.googleKey).secret }}
  - {name: koios-google-key, mountPath: /etc/koios/google, readOnly: true}
  {{- end }}
  {{- if (.Values.sites).tlsSecret }}
  - {name: koios-sites, mountPath: /etc/koios/sites, readOnly: true}
  {{- end }}
  {{- range $i, $directory := (include "koios.remotes" . | fromJson).mounts | keys | sortAlpha }}
  - {name: prometheus-{{ $i }}, mountPath: {{ print "/etc/prometheus/" $directory | quote }}, readOnly: true}
  {{- end }}
  {{- with .Values.extraVolumeMounts }}{{ toYaml . | nindent 2 }}{{ end }}
{{- end }}

{{- define "koios.args" -}}
- --config.file=/etc/koios/config/koios.yml
{{- if include "koios.additionalJobs" . }}
- --config.overlay-file=/etc/koios/config/additional-jobs
{{- end }}
{{- if kindIs "string" .Values.config }}
- --config.overlay-file=/etc/koios/config/chart-overlay
{{- end }}
- --storage.path=/var/lib/koios/data
- --node.name=$(POD_NAME)
- --join={{ include "koios.name" . }}-headless.$(POD_NAMESPACE).svc
- --cluster.secret-file=/etc/koios/cluster/secret
{{- with .Values.cluster.name }}
- --cluster.name={{ . }}
{{- end }}
{{- if and .Values.cluster.zones .Values.rbac.clusterWide }}
- --zone.kubernetes-node=$(NODE_NAME)
{{- end }}
{{- if or .Values.objectStore.config .Values.objectStore.existingSecret }}
- --objstore.config-file=/etc/koios/objstore/{{ .Values.objectStore.key }}
{{- end }}
{{- with .Values.retention }}
- --storage.tsdb.retention.time={{ . }}
{{- end }}
{{- with include "koios.externalUrl" . }}
- {{ print "--web.external-url=" . | quote }}
- --web.route-prefix=/
{{- end }}
{{- if .Values.operatorObjects.enabled }}
- --kubernetes.operator-objects
{{- range include "koios.operatorNamespaces" . | fromJsonArray }}
- --kubernetes.operator-objects.namespace={{ . }}
{{- end }}
{{- with .Values.operatorObjects.selector }}
- {{ print "--kubernetes.operator-objects.selector=" . | quote }}
{{- end }}
{{- if include "koios.operatorSpec" . }}
- --kubernetes.operator-objects.prometheus-spec=/etc/koios/config/prometheus-spec
{{- end }}
{{- end }}
{{- range .Values.alertmanagers }}
- {{ print "--alertmanagers.url=" . | quote }}
{{- end }}
{{- include "koios.siteArgs" . }}
{{- with .Values.extraArgs }}{{ toYaml . | nindent 0 }}{{ end }}
{{- end }}

{{- define "koios.siteArgs" -}}
{{- $sites := .Values.sites | default dict }}
{{- if and (or $sites.serve $sites.endpoints) (not $sites.tlsSecret) }}
{{- fail "sites: serve and endpoints need tlsSecret, the name of a Secret with tls.crt, tls.key and ca.crt" }}
{{- end }}
{{- $tls := dict "ca_file" "/etc/koios/sites/ca.crt" "cert_file" "/etc/koios/sites/tls.crt" "key_file" "/etc/koios/sites/tls.key" }}
{{- if $sites.serve }}
- --grpc-server-tls-cert={{ $tls.cert_file }}
- --grpc-server-tls-key={{ $tls.key_file }}
- --grpc-server-tls-client-ca={{ $tls.ca_file }}
{{- end }}
{{- $endpoints := list }}
{{- range $sites.endpoints }}
{{- $client := deepCopy $tls }}
{{- with .serverName }}{{ $_ := set $client "server_name" . }}{{ end }}
{{- $endpoints = append $endpoints (dict "address" .address "client_config" (dict "tls_config" $client)) }}
{{- end }}
{{- with $endpoints }}
- {{ dict "endpoints" . | toJson | print "--endpoint.sd-config=" | quote }}
{{- if kindIs "bool" $sites.localRules }}
- {{ ternary "--rules.own-cluster" "--rules.all-sites" $sites.localRules }}
{{- end }}
{{- end }}
{{- end }}

{{/* The variables after POD_NAME. */}}
{{- define "koios.env" -}}
- {name: POD_NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
- {name: NODE_NAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
{{- if .Values.cluster.zones }}
# Since Kubernetes 1.35 a pod has this label of its node. Before, the variable is empty.
- {name: KOIOS_ZONE, valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}}
{{- end }}
{{- if (.Values.objectStore.googleKey).secret }}
- {name: GOOGLE_APPLICATION_CREDENTIALS, value: /etc/koios/google/key.json}
{{- end }}
{{- with .Values.extraEnv }}{{ toYaml . | nindent 0 }}{{ end }}
{{- end }}

{{/* The volumes of the Secrets and ConfigMaps that the values name. With `items`, a pod does not start if a key is missing. */}}
{{- define "koios.namedVolumes" -}}
{{- with (.Values.objectStore.googleKey).secret }}
- name: koios-google-key
  secret:
    secretName: {{ quote . }}
    items: [{key: {{ $.Values.objectStore.googleKey.key | default "key.json" | quote }}, path: key.json}]
{{- end }}
{{- with (.Values.sites).tlsSecret }}
- name: koios-sites
  secret:
    secretName: {{ quote . }}
    items: [{key: tls.crt, path: tls.crt}, {key: tls.key, path: tls.key}, {key: ca.crt, path: ca.crt}]
{{- end }}
{{- range $i, $directory := (include "koios.remotes" . | fromJson).mounts | keys | sortAlpha }}
- name: prometheus-{{ $i }}
  {{- if eq (dir $directory) "secrets" }}
  secret: {secretName: {{ base $directory | quote }}}
  {{- else }}
  configMap: {name: {{ base $directory | quote }}}
  {{- end }}
{{- end }}
{{- end }}
