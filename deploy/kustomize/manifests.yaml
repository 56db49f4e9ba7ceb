# Written by deploy/generate from the Helm chart.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: koios
  namespace: monitoring
  labels:
    app.kubernetes.io/name: koios
    app.kubernetes.io/instance: koios
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: koios
      app.kubernetes.io/instance: koios
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: koios
  namespace: monitoring
  labels:
    app.kubernetes.io/name: koios
    app.kubernetes.io/instance: koios
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  labels:
    app.kubernetes.io/instance: koios
    app.kubernetes.io/name: koios
  name: koios-monitoring-discovery
rules:
- apiGroups:
  - ''
  resources:
  - pods
  - services
  - endpoints
  verbs:
  - get
  - list
  - watch
- apiGroups:
  - discovery.k8s.io
  resources:
  - endpointslices
  verbs:
  - get
  - list
  - watch
- apiGroups:
  - networking.k8s.io
  resources:
  - ingresses
  verbs:
  - get
  - list
  - watch
- apiGroups:
  - apps
  resources:
  - replicasets
  verbs:
  - get
  - list
  - watch
- apiGroups:
  - batch
  resources:
  - jobs
  verbs:
  - get
  - list
  - watch
- apiGroups:
  - ''
  resources:
  - nodes
  - namespaces
  verbs:
  - get
  - list
  - watch
- apiGroups:
  - ''
  resources:
  - nodes/metrics
  verbs:
  - get
- nonResourceURLs:
  - /metrics
  - /metrics/*
  verbs:
  - get
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  labels:
    app.kubernetes.io/instance: koios
    app.kubernetes.io/name: koios
  name: koios-monitoring-discovery
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: koios-monitoring-discovery
subjects:
- kind: ServiceAccount
  name: koios
  namespace: monitoring
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  labels:
    app.kubernetes.io/instance: koios
    app.kubernetes.io/name: koios
  name: koios-monitoring-stop
  namespace: monitoring
rules:
- apiGroups:
  - apps
  resources:
  - statefulsets
  resourceNames:
  - koios
  verbs:
  - get
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  labels:
    app.kubernetes.io/instance: koios
    app.kubernetes.io/name: koios
  name: koios-monitoring-stop
  namespace: monitoring
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: koios-monitoring-stop
subjects:
- kind: ServiceAccount
  name: koios
  namespace: monitoring
---
apiVersion: v1
kind: Service
metadata:
  name: koios
  namespace: monitoring
  labels:
    app.kubernetes.io/name: koios
    app.kubernetes.io/instance: koios
spec:
  type: ClusterIP
  selector:
    app.kubernetes.io/name: koios
    app.kubernetes.io/instance: koios
  ports:
  - name: web
    port: 9090
    targetPort: web
  - name: grpc
    port: 10901
    targetPort: grpc
---
apiVersion: v1
kind: Service
metadata:
  name: koios-headless
  namespace: monitoring
  labels:
    app.kubernetes.io/name: koios
    app.kubernetes.io/instance: koios
    app.kubernetes.io/component: headless
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: koios
    app.kubernetes.io/instance: koios
  ports:
  - name: web
    port: 9090
    targetPort: web
  - name: grpc
    port: 10901
    targetPort: grpc
  - name: tcp-cluster
    port: 7946
    targetPort: cluster
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: koios
  namespace: monitoring
  labels:
    app.kubernetes.io/name: koios
    app.kubernetes.io/instance: koios
spec:
  replicas: 3
  serviceName: koios-headless
  podManagementPolicy: Parallel
  minReadySeconds: 10
  selector:
    matchLabels:
      app.kubernetes.io/name: koios
      app.kubernetes.io/instance: koios
  template:
    metadata:
      labels:
        app.kubernetes.io/instance: koios
        app.kubernetes.io/name: koios
    spec:
      serviceAccountName: koios
      terminationGracePeriodSeconds: 3600
      enableServiceLinks: false
      securityContext:
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        runAsGroup: 65532
        runAsNonRoot: true
        runAsUser: 65532
        seccompProfile:
          type: RuntimeDefault
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
          - podAffinityTerm:
              labelSelector:
                matchLabels:
                  app.kubernetes.io/instance: koios
                  app.kubernetes.io/name: koios
              topologyKey: kubernetes.io/hostname
            weight: 100
      topologySpreadConstraints:
      - topologyKey: topology.kubernetes.io/zone
        maxSkew: 1
        whenUnsatisfiable: ScheduleAnyway
        labelSelector:
          matchLabels:
            app.kubernetes.io/name: koios
            app.kubernetes.io/instance: koios
      containers:
      - name: koios
        image: koios:0.5.0
        imagePullPolicy: IfNotPresent
        securityContext:
          allowPrivilegeEscalation: false
          capabilities:
            drop:
            - ALL
          readOnlyRootFilesystem: true
        terminationMessagePolicy: FallbackToLogsOnError
        volumeMounts:
        - name: data
          mountPath: /var/lib/koios
        - name: config
          mountPath: /etc/koios/config
          readOnly: true
        - name: cluster
          mountPath: /etc/koios/cluster
          readOnly: true
        args:
        - --config.file=/etc/koios/config/koios.yml
        - --storage.path=/var/lib/koios/data
        - --node.name=$(POD_NAME)
        - --join=koios-headless.$(POD_NAMESPACE).svc
        - --cluster.secret-file=/etc/koios/cluster/secret
        - --zone.kubernetes-node=$(NODE_NAME)
        env:
        - name: POD_NAME
          valueFrom:
            fieldRef:
              fieldPath: metadata.name
        - name: KOIOS_MANAGED_ROLE
          value: 'true'
        - name: POD_NAMESPACE
          valueFrom:
            fieldRef:
              fieldPath: metadata.namespace
        - name: NODE_NAME
          valueFrom:
            fieldRef:
              fieldPath: spec.nodeName
        - name: KOIOS_ZONE
          valueFrom:
            fieldRef:
              fieldPath: metadata.labels['topology.kubernetes.io/zone']
        ports:
        - name: web
          containerPort: 9090
        - name: grpc
          containerPort: 10901
        - name: cluster
          containerPort: 7946
        readinessProbe:
          httpGet:
            path: /-/ready
            port: web
          periodSeconds: 2
          timeoutSeconds: 5
        livenessProbe:
          httpGet:
            path: /-/healthy
            port: web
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
              - --wait=2700s
              - --restart
        resources:
          requests:
            cpu: 250m
            memory: 1Gi
      volumes:
      - name: config
        configMap:
          name: koios
      - name: cluster
        secret:
          secretName: koios-cluster
  volumeClaimTemplates:
  - apiVersion: v1
    kind: PersistentVolumeClaim
    metadata:
      name: data
    spec:
      accessModes:
      - ReadWriteOnce
      resources:
        requests:
          storage: 50Gi
