# Three nodes with the defaults of the Helm chart. Needs the Secret koios-cluster: see docs/start/kubernetes.md.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: monitoring
resources: [manifests.yaml, ../mixin]
configMapGenerator:
  - name: koios
    behavior: merge
    files: [koios.yml]
