{{- $name := include "koios.name" . }}
{{- $hasObjectStore := or .Values.objectStore.config .Values.objectStore.existingSecret }}
{{- $mounts := (include "koios.remotes" . | fromJson).mounts | keys | sortAlpha }}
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
      annotations:
        checksum/config: {{ print (include (print .Template.BasePath "/config.yaml") .) (toJson .Values.objectStore) | sha256sum }}
        {{- with .Values.podAnnotations }}{{ toYaml . | nindent 8 }}{{ end }}
    spec:
      serviceAccountName: {{ include "koios.serviceAccount" . }}
      # They would be variables that begin with KOIOS_, as those of the flags do.
      enableServiceLinks: false
      terminationGracePeriodSeconds: {{ int .Values.terminationGracePeriodSeconds }}
      securityContext: {{- toYaml .Values.podSecurityContext | nindent 8 }}
      {{- range $key := list "imagePullSecrets" "nodeSelector" "tolerations" "priorityClassName" }}
      {{- with get $.Values $key }}{{ dict $key . | toYaml | nindent 6 }}{{ end }}
      {{- end }}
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
          image: "{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion | replace "+" "_" }}"
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args:
            - --config.file=/etc/koios/config/koios.yml
            - --storage.path=/var/lib/koios/data
            - --node.name=$(POD_NAME)
            - --join={{ $name }}-headless.$(POD_NAMESPACE).svc
            - --cluster.secret-file=/etc/koios/cluster/secret
            {{- with .Values.cluster.name }}
            - --cluster.name={{ . }}
            {{- end }}
            {{- if and .Values.cluster.zones .Values.rbac.clusterWide }}
            - --zone.kubernetes-node=$(NODE_NAME)
            {{- end }}
            {{- if $hasObjectStore }}
            - --objstore.config-file=/etc/koios/objstore/{{ .Values.objectStore.key }}
            {{- end }}
            {{- with .Values.retention }}
            - --storage.tsdb.retention.time={{ . }}
            {{- end }}
            {{- with .Values.externalUrl }}
            - {{ print "--web.external-url=" . | quote }}
            - --web.route-prefix=/
            {{- end }}
            {{- if .Values.operatorObjects.enabled }}
            - --kubernetes.operator-objects
            {{- range include "koios.operatorNamespaces" . | fromJsonArray }}
            - --kubernetes.operator-objects.namespace={{ . }}
            {{- end }}
            {{- with .Values.operatorObjects.selector }}
            - {{ print "--kubernetes.operator-objects.selector=" . | quote }}
            {{- end }}
            {{- if include "koios.operatorSpec" . }}
            - --kubernetes.operator-objects.prometheus-spec=/etc/koios/config/prometheus-spec
            {{- end }}
            {{- end }}
            {{- with .Values.extraArgs }}{{ toYaml . | nindent 12 }}{{ end }}
          env:
            - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: POD_NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
            - {name: NODE_NAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
            {{- if .Values.cluster.zones }}
            # Since Kubernetes 1.35 a pod has this label of its node. Before, the variable is empty.
            - {name: KOIOS_ZONE, valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}}
            {{- end }}
            {{- with .Values.extraEnv }}{{ toYaml . | nindent 12 }}{{ end }}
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
          securityContext: {{- toYaml .Values.securityContext | nindent 12 }}
          terminationMessagePolicy: FallbackToLogsOnError
          volumeMounts:
            - {name: data, mountPath: /var/lib/koios}
            - {name: config, mountPath: /etc/koios/config, readOnly: true}
            - {name: cluster, mountPath: /etc/koios/cluster, readOnly: true}
            {{- if $hasObjectStore }}
            - {name: objstore, mountPath: /etc/koios/objstore, readOnly: true}
            {{- end }}
            {{- range $i, $directory := $mounts }}
            - {name: prometheus-{{ $i }}, mountPath: {{ print "/etc/prometheus/" $directory | quote }}, readOnly: true}
            {{- end }}
            {{- with .Values.extraVolumeMounts }}{{ toYaml . | nindent 12 }}{{ end }}
      volumes:
        - name: config
          configMap:
            name: {{ $name }}
        - name: cluster
          secret:
            secretName: {{ .Values.cluster.existingSecret | default (print $name "-cluster") }}
        {{- if $hasObjectStore }}
        - name: objstore
          secret:
            secretName: {{ .Values.objectStore.existingSecret | default (print $name "-objstore") }}
        {{- end }}
        {{- if not .Values.persistence.enabled }}
        - {name: data, emptyDir: {}}
        {{- end }}
        {{- range $i, $directory := $mounts }}
        - name: prometheus-{{ $i }}
          {{- if eq (dir $directory) "secrets" }}
          secret: {secretName: {{ base $directory | quote }}}
          {{- else }}
          configMap: {name: {{ base $directory | quote }}}
          {{- end }}
        {{- end }}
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
