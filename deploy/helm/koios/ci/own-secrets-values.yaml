# Secrets, account and rights that are managed elsewhere, own rules, and a proxy in front.
fullnameOverride: metrics
image: {repository: registry.example.org/koios}
imagePullSecrets: [{name: registry}]
cluster: {existingSecret: metrics-gossip, zones: false}
objectStore: {existingSecret: thanos, key: thanos.yaml}
rbac: {create: false}
serviceAccount: {create: false, name: metrics}
externalUrl: https://example.org/metrics
service: {type: NodePort, port: 80}
nodeSelector: {pool: monitoring}
tolerations: [{key: monitoring, operator: Exists}]
podLabels: {team: platform}
probeHttpGet: {httpHeaders: [{name: User-Agent, value: probe}]}
preStopArgs: ["--url=http://localhost:9090"]
extraArgs: [--log.format=json]
extraEnv: [{name: REGION, value: eu}]
config:
  global:
    sample_limit: 5000000
    external_labels: {region: '${REGION}'}
ruleFiles:
  targets.yml:
    groups:
      - name: targets
        rules:
          - {alert: TargetDown, expr: up == 0, for: 5m, annotations: {summary: '{{ $labels.instance }} is down'}}
