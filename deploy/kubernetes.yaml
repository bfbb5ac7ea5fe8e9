# Made from deploy/helm by tools/manifests.sh. Replace REGISTRY and BUCKET; docs/operations/kubernetes.md has the secrets.
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: highwater
  labels: { app.kubernetes.io/name: highwater, app.kubernetes.io/instance: "highwater" }
spec:
  maxUnavailable: 1
  selector:
    matchLabels: { app.kubernetes.io/name: highwater, app.kubernetes.io/instance: "highwater" }
---
apiVersion: v1
kind: Service
metadata:
  name: highwater
  labels: { app.kubernetes.io/name: highwater, app.kubernetes.io/instance: "highwater" }
spec:
  selector: { app.kubernetes.io/name: highwater, app.kubernetes.io/instance: "highwater" }
  ports:
    - { name: https, port: 7420 }
---
apiVersion: v1
kind: Service
metadata:
  name: highwater-nodes
  labels: { app.kubernetes.io/name: highwater, app.kubernetes.io/instance: "highwater" }
spec:
  selector: { app.kubernetes.io/name: highwater, app.kubernetes.io/instance: "highwater" }
  clusterIP: None
  # nodes have to reach each other while they start and while they drain
  publishNotReadyAddresses: true
  ports:
    - { name: https, port: 7420 }
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: highwater
  labels: { app.kubernetes.io/name: highwater, app.kubernetes.io/instance: "highwater" }
spec:
  serviceName: highwater-nodes
  replicas: 3
  podManagementPolicy: Parallel
  # cached DNS answers with a pod's former address have expired before the next pod goes
  minReadySeconds: 35
  selector:
    matchLabels: { app.kubernetes.io/name: highwater, app.kubernetes.io/instance: "highwater" }
  template:
    metadata:
      labels:
        app.kubernetes.io/instance: highwater
        app.kubernetes.io/name: highwater
    spec:
      serviceAccountName: default
      automountServiceAccountToken: false
      enableServiceLinks: false
      # the pod's own first process collects those that a killed pipeline leaves behind
      shareProcessNamespace: true
      terminationGracePeriodSeconds: 120
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        fsGroup: 65532
        seccompProfile: { type: RuntimeDefault }
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: { app.kubernetes.io/name: highwater, app.kubernetes.io/instance: "highwater" }
      containers:
        - name: server
          image: "REGISTRY/highwater:0.6.0"
          args:
            - server
            - --listen=0.0.0.0
            - --advertise=$(POD).highwater-nodes.$(NAMESPACE).svc
            - --store=s3://BUCKET/highwater
            - --slots=2
            - --dir=/var/lib/highwater
            - --tls=/etc/highwater/tls
            - --tokens=/etc/highwater/tokens/tokens
            - --log-format=json
            - --rebalance-after=2m
          env:
            - { name: POD, valueFrom: { fieldRef: { fieldPath: metadata.name } } }
            - { name: NAMESPACE, valueFrom: { fieldRef: { fieldPath: metadata.namespace } } }
          envFrom:
            - secretRef: { name: highwater-store, optional: true }
          ports:
            - { name: https, containerPort: 7420 }
          livenessProbe:
            httpGet: { path: /livez, port: https, scheme: HTTPS }
            timeoutSeconds: 5
            failureThreshold: 12
          readinessProbe:
            httpGet: { path: /readyz, port: https, scheme: HTTPS }
            timeoutSeconds: 5
          resources:
            requests:
              cpu: "2"
              memory: 4Gi
              # without a limit, because a pod that exceeds one is evicted without a drain
              ephemeral-storage: 10Gi
            limits:
              memory: 4Gi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: state, mountPath: /var/lib/highwater }
            - { name: tmp, mountPath: /tmp }
            - { name: tls, mountPath: /etc/highwater/tls, readOnly: true }
            - { name: tokens, mountPath: /etc/highwater/tokens, readOnly: true }
      volumes:
        - { name: state, emptyDir: {} }
        - { name: tmp, emptyDir: {} }
        - { name: tls, secret: { secretName: highwater-tls } }
        - { name: tokens, secret: { secretName: highwater-tokens } }
