# A whole installation with S3 and an Ingress. See docs/start/kubernetes-with-a-bucket.md.
config: |
  global:
    scrape_interval: 30s
    external_labels: {cluster: production}
alertmanagers: ['dns+http://alertmanager-operated:9093']
resources:
  requests: {cpu: 1, memory: 4Gi}
  limits: {memory: 4Gi}
mixin: {dashboards: true}
grafana:
  datasource: {enabled: true}
objectStore:
  config:
    type: S3
    config: {bucket: my-metrics, endpoint: s3.eu-central-1.amazonaws.com}
  envSecret: koios-bucket              # leave it out with workload identity
ingress:
  enabled: true
  className: internal
  hosts: [metrics.example.org]
  tlsSecret: metrics-tls
