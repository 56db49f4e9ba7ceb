# The rules, as the base of the ConfigMap of ../kustomize.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
configMapGenerator:
  - name: koios
    files: [rules/koios-alerts.rules.yml, rules/koios-recording.rules.yml]
