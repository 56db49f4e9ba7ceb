{{- /* A hook that gives the new image the new flags and files. If it fails, Helm changes no object of the release. */}}
{{- $check := .Values.configCheck | default dict }}
{{- if dig "enabled" true $check }}
{{- $name := printf "%s-check" (include "koios.name" .) }}
{{- /* The Services and the disruption budget must not select its pod. */}}
{{- $labels := dict "app.kubernetes.io/name" "koios-check" "app.kubernetes.io/instance" .Release.Name }}
{{- /* Before the installation, the Secrets of a parent chart do not exist. */}}
{{- $events := ternary "pre-upgrade" "pre-install,pre-upgrade" (contains "/charts/" .Template.BasePath) }}
{{- /* Hooks run before the objects of the release exist, so the check has copies. It joins no cluster. */}}
{{- $copies := dict "config" (include "koios.files" .) }}
{{- if not .Values.cluster.existingSecret }}{{ $_ := set $copies "cluster" (dict "secret" (sha256sum $name | b64enc) | toJson) }}{{ end }}
{{- if .Values.objectStore.config }}{{ $_ := set $copies "objstore" (include "koios.objstoreFiles" .) }}{{ end }}
{{- $secrets := dict "cluster" .Values.cluster.existingSecret "objstore" .Values.objectStore.existingSecret }}
{{- range $volume, $files := $copies }}
{{- $_ := set $secrets $volume (print $name "-" $volume) }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ get $secrets $volume }}
  namespace: {{ quote $.Release.Namespace }}
  labels: {{- toYaml $labels | nindent 4 }}
  annotations:
    helm.sh/hook: {{ $events }}
    helm.sh/hook-weight: "-1"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded,hook-failed
data: {{ $files }}
{{- end }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}
  namespace: {{ quote .Release.Namespace }}
  labels: {{- toYaml $labels | nindent 4 }}
  annotations:
    helm.sh/hook: {{ $events }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 0
  activeDeadlineSeconds: 900
  ttlSecondsAfterFinished: 3600
  template:
    metadata:
      {{- /* With the proxy of a service mesh in it, the pod would never end. */}}
      labels: {{- merge (dict "sidecar.istio.io/inject" "false") $labels .Values.podLabels | toYaml | nindent 8 }}
      annotations: {{- merge (dict "linkerd.io/inject" "disabled") ($check.podAnnotations | default dict) .Values.podAnnotations | toYaml | nindent 8 }}
    spec:
      restartPolicy: Never
      {{- $account := include "koios.serviceAccount" . }}
      {{- if or (not .Values.serviceAccount.create) (lookup "v1" "ServiceAccount" .Release.Namespace $account) }}
      serviceAccountName: {{ $account }}
      {{- end }}
      {{- include "koios.podSettings" . | nindent 6 }}
      {{- with pick .Values.affinity "nodeAffinity" }}
      affinity: {{- toYaml . | nindent 8 }}
      {{- end }}
      containers:
        - name: check
          {{- include "koios.containerSettings" . | nindent 10 }}
          args:
            - --config.check
            {{- include "koios.args" . | nindent 12 }}
          env:
            - {name: POD_NAME, value: {{ include "koios.name" . }}-0}
            {{- if not (contains `"name":"TMPDIR"` (toJson .Values.extraEnv)) }}
            - {name: TMPDIR, value: /var/lib/koios}
            {{- end }}
            {{- include "koios.env" . | nindent 12 }}
          resources: {{- $check.resources | default dict | toYaml | nindent 12 }}
      volumes:
        - {name: data, emptyDir: {}}
        {{- range $volume, $secret := $secrets }}
        {{- with $secret }}
        - {name: {{ $volume }}, secret: {secretName: {{ quote . }}}}
        {{- end }}
        {{- end }}
        {{- with include "koios.namedVolumes" . | trim }}{{ nindent 8 . }}{{ end }}
        {{- range .Values.extraVolumes }}
        {{- /* A node may hold the claim. */}}
        - {{ ternary (dict "name" .name "emptyDir" dict) . (hasKey . "persistentVolumeClaim") | toJson }}
        {{- end }}
{{- end }}
