{{/* A role and its binding. Takes the context, a name, a namespace ("" for the whole cluster) and the template of the rules. */}}
{{- define "koios.role" }}
{{- $ctx := index . 0 }}
{{- $namespace := index . 2 }}
{{- $kind := ternary "ClusterRole" "Role" (empty $namespace) }}
{{- /* Releases in other namespaces may have the same name. */}}
{{- $name := printf "%s-%s-%s" (include "koios.name" $ctx) $ctx.Release.Namespace (index . 1) }}
{{- $metadata := dict "name" $name "labels" (include "koios.selector" $ctx | fromYaml) }}
{{- with $namespace }}{{ $_ := set $metadata "namespace" . }}{{ end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: {{ $kind }}
metadata: {{- toYaml $metadata | nindent 2 }}
rules: {{- include (index . 3) $ctx | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: {{ $kind }}Binding
metadata: {{- toYaml $metadata | nindent 2 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: {{ $kind }}, name: {{ $name }}}
subjects:
  - {kind: ServiceAccount, name: {{ include "koios.serviceAccount" $ctx }}, namespace: {{ quote $ctx.Release.Namespace }}}
{{- end }}

{{- define "koios.stopRules" -}}
- {apiGroups: [apps], resources: [statefulsets], resourceNames: [{{ include "koios.name" . }}], verbs: [get]}
{{- end }}

{{- define "koios.discoveryRules" -}}
- {apiGroups: [""], resources: [pods, services, endpoints], verbs: [get, list, watch]}
- {apiGroups: [discovery.k8s.io], resources: [endpointslices], verbs: [get, list, watch]}
- {apiGroups: [networking.k8s.io], resources: [ingresses], verbs: [get, list, watch]}
- {apiGroups: [apps], resources: [replicasets], verbs: [get, list, watch]}
- {apiGroups: [batch], resources: [jobs], verbs: [get, list, watch]}
{{- if .Values.rbac.clusterWide }}
- {apiGroups: [""], resources: [nodes, namespaces], verbs: [get, list, watch]}
- {apiGroups: [""], resources: [nodes/metrics], verbs: [get]}
- {nonResourceURLs: [/metrics, /metrics/*], verbs: [get]}
{{- $proxy := toString .Values.rbac.nodeProxy }}
{{- if or (eq $proxy "true") (and (eq $proxy "auto") (contains "/api/v1/nodes/" (print (include "koios.searchableText" .) (include "koios.config" .)))) }}
- {apiGroups: [""], resources: [nodes/proxy], verbs: [get]}
{{- end }}
{{- end }}
{{- with .Values.rbac.extraRules }}
{{ toYaml . }}
{{- end }}
{{- end }}

{{- define "koios.operatorRules" -}}
- apiGroups: [monitoring.coreos.com]
  resources: [prometheusrules, servicemonitors, podmonitors, probes, scrapeconfigs]
  verbs: [get, list, watch]
{{- if .Values.operatorObjects.readSecrets }}
- {apiGroups: [""], resources: [secrets, configmaps], verbs: [get]}
{{- end }}
{{- end }}
