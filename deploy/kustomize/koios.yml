# Written by deploy/generate from the Helm chart.
global:
  scrape_interval: 30s
rule_files:
- koios-*.rules.yml
scrape_configs:
- job_name: koios
  kubernetes_sd_configs:
  - namespaces:
      own_namespace: true
    role: pod
    selectors:
    - label: app.kubernetes.io/name=koios,app.kubernetes.io/instance=koios
      role: pod
  relabel_configs:
  - action: keep
    regex: web
    source_labels:
    - __meta_kubernetes_pod_container_port_name
  - source_labels:
    - __meta_kubernetes_namespace
    target_label: namespace
  - source_labels:
    - __meta_kubernetes_pod_name
    target_label: instance
- job_name: kubernetes-pods
  kubernetes_sd_configs:
  - role: pod
  relabel_configs:
  - action: keep
    regex: "true"
    source_labels:
    - __meta_kubernetes_pod_annotation_prometheus_io_scrape
  - action: keep
    regex: Running
    source_labels:
    - __meta_kubernetes_pod_phase
  - regex: (https?)
    source_labels:
    - __meta_kubernetes_pod_annotation_prometheus_io_scheme
    target_label: __scheme__
  - regex: (.+)
    source_labels:
    - __meta_kubernetes_pod_annotation_prometheus_io_path
    target_label: __metrics_path__
  - regex: ([^:]+);(\d+)
    replacement: $1:$2
    source_labels:
    - __meta_kubernetes_pod_ip
    - __meta_kubernetes_pod_annotation_prometheus_io_port
    target_label: __address__
  - regex: (.*:.*);(\d+)
    replacement: '[$1]:$2'
    source_labels:
    - __meta_kubernetes_pod_ip
    - __meta_kubernetes_pod_annotation_prometheus_io_port
    target_label: __address__
  - source_labels:
    - __meta_kubernetes_namespace
    target_label: namespace
  - source_labels:
    - __meta_kubernetes_pod_name
    target_label: pod
  - source_labels:
    - __meta_kubernetes_pod_node_name
    target_label: node
