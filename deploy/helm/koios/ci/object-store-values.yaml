# Six pods with a bucket. The credentials come from the role of the service account.
replicas: 6
cluster: {name: eu-1}
antiAffinity: required
persistence: {size: 200Gi, storageClass: gp3}
objectStore:
  config:
    type: S3
    config: {bucket: metrics, endpoint: s3.example.org}
serviceAccount:
  annotations: {eks.amazonaws.com/role-arn: 'arn:aws:iam::111122223333:role/koios'}
resources:
  requests: {cpu: 2, memory: 8Gi}
  limits: {memory: 8Gi}
networkPolicy:
  enabled: true
  grpcFrom: [{podSelector: {matchLabels: {app.kubernetes.io/name: thanos-query}}}]
