{{- $name := include "koios.name" . }}
{{- if (.Values.ingress).enabled }}
{{- $ingress := .Values.ingress }}
{{- if not $ingress.hosts }}{{ fail "ingress.hosts is empty. Name the host, e.g. [metrics.example.org]" }}{{ end }}
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: {{ $name }}
  {{- include "koios.metadata" . | nindent 2 }}
  {{- with $ingress.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  {{- with $ingress.className }}
  ingressClassName: {{ quote . }}
  {{- end }}
  {{- with $ingress.tlsSecret }}
  tls: [{secretName: {{ quote . }}, hosts: {{ toJson $ingress.hosts }}}]
  {{- end }}
  rules:
    {{- range $ingress.hosts }}
    - host: {{ quote . }}
      http:
        paths:
          {{- range $ingress.paths | default (list "/") }}
          - path: {{ quote . }}
            pathType: {{ $ingress.pathType | default "Prefix" }}
            backend: {service: {name: {{ $name }}, port: {number: {{ $.Values.service.port }}}}}
          {{- end }}
    {{- end }}
{{- end }}
{{- if (.Values.httpRoute).enabled }}
{{- $route := .Values.httpRoute }}
{{- if not $route.parentRefs }}{{ fail "httpRoute.parentRefs is empty. Name the Gateway, e.g. [{name: public, namespace: gateways}]" }}{{ end }}
{{- $prefix := (urlParse .Values.externalUrl).path | trimSuffix "/" }}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata:
  name: {{ $name }}
  {{- include "koios.metadata" . | nindent 2 }}
  {{- with $route.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  parentRefs: {{- toYaml $route.parentRefs | nindent 4 }}
  {{- with $route.hostnames }}
  hostnames: {{ toJson . }}
  {{- end }}
  rules:
    {{- range $route.paths | default (list "/") }}
    - matches: [{path: {type: PathPrefix, value: {{ print $prefix . | clean | quote }}}}]
      backendRefs: [{name: {{ $name }}, port: {{ $.Values.service.port }}}]
      {{- $filters := $route.filters | default list }}
      {{- if $prefix }}
      {{- $path := dict "type" "ReplacePrefixMatch" "replacePrefixMatch" . }}
      {{- $filters = append $filters (dict "type" "URLRewrite" "urlRewrite" (dict "path" $path)) }}
      {{- end }}
      {{- with $filters }}
      filters: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with $route.timeouts }}
      timeouts: {{ toJson . }}
      {{- end }}
    {{- end }}
{{- end }}
