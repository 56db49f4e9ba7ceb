apiVersion: v1
kind: Service
metadata:
  name: {{ include "koios.name" . }}
  {{- include "koios.metadata" . | nindent 2 }}
  {{- with .Values.service.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .Values.service.type }}
  selector: {{- include "koios.selector" . | nindent 4 }}
  ports:
    - {name: web, port: {{ .Values.service.port }}, targetPort: web}
    {{- /* Requests between nodes use this port too, so it is not opened to the outside. */}}
    {{- if eq .Values.service.type "ClusterIP" }}
    - {name: grpc, port: 10901, targetPort: grpc}
    {{- end }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ include "koios.name" . }}-headless
  {{- include "koios.metadata" . | nindent 2 }}
    app.kubernetes.io/component: headless
spec:
  clusterIP: None
  # Pods must find each other to become ready.
  publishNotReadyAddresses: true
  selector: {{- include "koios.selector" . | nindent 4 }}
  ports:
    - {name: web, port: 9090, targetPort: web}
    - {name: grpc, port: 10901, targetPort: grpc}
    - {name: tcp-cluster, port: 7946, targetPort: cluster}
{{- if (.Values.sites).serve }}
{{- if and .Values.networkPolicy.enabled (not .Values.networkPolicy.grpcFrom) }}
{{- fail "sites.serve: the network policy admits no other site. Name their addresses in networkPolicy.grpcFrom" }}
{{- end }}
{{- $service := .Values.sites.service | default dict }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ include "koios.name" . }}-sites
  {{- include "koios.metadata" . | nindent 2 }}
  {{- with $service.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ $service.type | default "LoadBalancer" }}
  {{- with $service.loadBalancerSourceRanges }}
  loadBalancerSourceRanges: {{ toJson . }}
  {{- end }}
  selector: {{- include "koios.selector" . | nindent 4 }}
  ports:
    - {name: tls-grpc, port: {{ $service.port | default 10901 }}, targetPort: grpc}
{{- end }}
