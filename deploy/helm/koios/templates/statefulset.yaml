{{- $name := include "koios.name" . }}
{{- $stored := include "koios.stored" . | fromJson }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  {{- include "koios.metadata" . | nindent 2 }}
spec:
  replicas: {{ .Values.replicas }}
  serviceName: {{ $name }}-headless
  # A pod that cannot start must not hold back the others. Pods that stop take turns in their preStop hook.
  podManagementPolicy: Parallel
  minReadySeconds: {{ .Values.minReadySeconds }}
  selector:
    matchLabels: {{- include "koios.selector" . | nindent 6 }}
  template:
    metadata:
      labels: {{- merge (include "koios.selector" . | fromYaml) .Values.podLabels | toYaml | nindent 8 }}
      {{- with .Values.podAnnotations }}
      annotations: {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      serviceAccountName: {{ include "koios.serviceAccount" . }}
      terminationGracePeriodSeconds: {{ int .Values.terminationGracePeriodSeconds }}
      {{- include "koios.podSettings" . | nindent 6 }}
      {{- with merge (deepCopy .Values.affinity) (include "koios.antiAffinity" . | fromYaml) }}
      affinity: {{- toYaml . | nindent 8 }}
      {{- end }}
      topologySpreadConstraints:
        {{- with .Values.topologySpreadConstraints }}{{ toYaml . | nindent 8 }}{{ else }}
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{- include "koios.selector" . | nindent 14 }}
        {{- end }}
      containers:
        - name: koios
          {{- include "koios.containerSettings" . | nindent 10 }}
          args:
            {{- include "koios.args" . | nindent 12 }}
          env:
            - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            {{- if .Values.rbac.create }}
            - {name: KOIOS_MANAGED_ROLE, value: "true"}
            {{- end }}
            {{- include "koios.env" . | nindent 12 }}
          ports:
            - {name: web, containerPort: 9090}
            - {name: grpc, containerPort: 10901}
            - {name: cluster, containerPort: 7946}
          readinessProbe:
            httpGet: {{ merge (dict "path" "/-/ready" "port" "web") .Values.probeHttpGet | toJson }}
            periodSeconds: 2
            timeoutSeconds: 5
          # It answers during the replay of the WAL too.
          livenessProbe:
            httpGet: {{ merge (dict "path" "/-/healthy" "port" "web") .Values.probeHttpGet | toJson }}
            periodSeconds: 15
            timeoutSeconds: 10
            failureThreshold: 8
            terminationGracePeriodSeconds: 60
          lifecycle:
            preStop:
              exec:
                command:
                  - /usr/bin/koios
                  - cluster
                  - safe-to-stop
                  - --statefulset
                  {{- /* The last quarter is for the drain. */}}
                  - --wait={{ div (mul .Values.terminationGracePeriodSeconds 3) 4 }}s
                  {{- if .Values.persistence.enabled }}
                  - --restart
                  {{- end }}
                  {{- with .Values.preStopArgs }}{{ toYaml . | nindent 18 }}{{ end }}
          resources: {{- toYaml .Values.resources | nindent 12 }}
      volumes:
        - name: config
          configMap:
            name: {{ $stored.config }}
        - name: cluster
          secret:
            secretName: {{ .Values.cluster.existingSecret | default (print $name "-cluster") }}
        {{- with .Values.objectStore.existingSecret | default $stored.objstore }}
        - name: objstore
          secret:
            secretName: {{ . }}
        {{- end }}
        {{- if not .Values.persistence.enabled }}
        - {name: data, emptyDir: {}}
        {{- end }}
        {{- with include "koios.namedVolumes" . | trim }}{{ nindent 8 . }}{{ end }}
        {{- with .Values.extraVolumes }}{{ toYaml . | nindent 8 }}{{ end }}
  {{- if .Values.persistence.enabled }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.persistence.storageClass }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.persistence.size }}
  {{- end }}
