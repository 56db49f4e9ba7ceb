{{/* The scrape jobs that the chart adds. */}}
{{- define "koios.jobs" -}}
{{- if .Values.scrape.self }}
- job_name: koios
  kubernetes_sd_configs:
    - role: pod
      namespaces: {own_namespace: true}
      selectors:
        - role: pod
          label: app.kubernetes.io/name=koios,app.kubernetes.io/instance={{ .Release.Name }}
  relabel_configs:
    - {source_labels: [__meta_kubernetes_pod_container_port_name], regex: web, action: keep}
    - {source_labels: [__meta_kubernetes_namespace], target_label: namespace}
    - {source_labels: [__meta_kubernetes_pod_name], target_label: instance}
{{- end }}
{{- if .Values.scrape.annotatedPods }}
- job_name: kubernetes-pods
  kubernetes_sd_configs:
    - role: pod
      {{- if not .Values.rbac.clusterWide }}
      namespaces: {own_namespace: true}
      {{- end }}
  relabel_configs:
    - {source_labels: [__meta_kubernetes_pod_annotation_prometheus_io_scrape], regex: 'true', action: keep}
    - {source_labels: [__meta_kubernetes_pod_phase], regex: Running, action: keep}
    - {source_labels: [__meta_kubernetes_pod_annotation_prometheus_io_scheme], regex: '(https?)', target_label: __scheme__}
    - {source_labels: [__meta_kubernetes_pod_annotation_prometheus_io_path], regex: (.+), target_label: __metrics_path__}
    - source_labels: [__meta_kubernetes_pod_ip, __meta_kubernetes_pod_annotation_prometheus_io_port]
      regex: '([^:]+);(\d+)'
      replacement: '$1:$2'
      target_label: __address__
    - source_labels: [__meta_kubernetes_pod_ip, __meta_kubernetes_pod_annotation_prometheus_io_port]
      regex: '(.*:.*);(\d+)'
      replacement: '[$1]:$2'
      target_label: __address__
    - {source_labels: [__meta_kubernetes_namespace], target_label: namespace}
    - {source_labels: [__meta_kubernetes_pod_name], target_label: pod}
    - {source_labels: [__meta_kubernetes_pod_node_name], target_label: node}
{{- end }}
{{- end }}
