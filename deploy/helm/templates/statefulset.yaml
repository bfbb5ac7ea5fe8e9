apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ .Release.Name }}
  labels: {{ include "labels" . }}
spec:
  serviceName: {{ .Release.Name }}-nodes
  {{- if not .Values.maxReplicas }}
  replicas: {{ .Values.replicas }}
  {{- else }}
  {{- /* An upgrade that drops this field would reset it to 1. */}}
  {{- with lookup "apps/v1" "StatefulSet" .Release.Namespace .Release.Name }}
  replicas: {{ .spec.replicas }}
  {{- end }}
  {{- end }}
  podManagementPolicy: Parallel
  # cached DNS answers with a pod's former address have expired before the next pod goes
  minReadySeconds: 35
  selector:
    matchLabels: {{ include "labels" . }}
  template:
    metadata:
      {{- $labels := include "labels" . | fromYaml }}
      {{- range $name, $value := .Values.podLabels }}
      {{- if hasKey $labels $name }}
      {{- fail (printf "podLabels has %s, by which the chart finds its pods: remove it" $name) }}
      {{- end }}
      {{- $_ := set $labels $name (toString $value) }}
      {{- end }}
      labels: {{- toYaml $labels | nindent 8 }}
      {{- with .Values.podAnnotations }}
      annotations: {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      {{- with .Values.imagePullSecrets }}
      imagePullSecrets: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.tolerations }}
      tolerations: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.nodeSelector }}
      nodeSelector: {{- toYaml . | nindent 8 }}
      {{- end }}
      serviceAccountName: {{ .Values.serviceAccountName }}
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
            matchLabels: {{ include "labels" . }}
      containers:
        - name: server
          image: {{ required "set image to the one that you have built with deploy/Dockerfile" .Values.image | quote }}
          args:
            - server
            - --listen=0.0.0.0
            - --advertise=$(POD).{{ .Release.Name }}-nodes.$(NAMESPACE).svc
            - --store={{ required "set store to a bucket, such as s3://bucket/highwater" .Values.store }}
            - --slots={{ include "slots" . }}
            - --dir=/var/lib/highwater
            - --tls=/etc/highwater/tls
            - --tokens=/etc/highwater/tokens/tokens
            - --log-format=json
            {{- /* YAML reads an unquoted off as false */}}
            - --rebalance-after={{ eq (toString .Values.rebalanceAfter) "false" | ternary "off" (.Values.rebalanceAfter | default "2m") }}
            {{- with .Values.postgresPort }}
            - --postgres={{ . }}
            {{- end }}
            {{- range .Values.extraArgs }}
            - {{ quote . }}
            {{- end }}
          env:
            - { name: POD, valueFrom: { fieldRef: { fieldPath: metadata.name } } }
            - { name: NAMESPACE, valueFrom: { fieldRef: { fieldPath: metadata.namespace } } }
          envFrom:
            - secretRef: { name: {{ .Values.secrets.environment }}, optional: true }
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
              cpu: {{ .Values.cores | quote }}
              memory: {{ .Values.memory }}
              {{- with .Values.spillSize }}
              # without a limit, because a pod that exceeds one is evicted without a drain
              ephemeral-storage: {{ . }}
              {{- end }}
            limits:
              memory: {{ .Values.memory }}
              {{- with .Values.cpuLimit }}
              cpu: {{ quote . }}
              {{- end }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: state, mountPath: /var/lib/highwater }
            - { name: tmp, mountPath: /tmp }
            - { name: tls, mountPath: /etc/highwater/tls, readOnly: true }
            - { name: tokens, mountPath: /etc/highwater/tokens, readOnly: true }
            {{- with .Values.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        - { name: state, emptyDir: {} }
        - { name: tmp, emptyDir: {} }
        - { name: tls, secret: { secretName: {{ .Values.secrets.tls }} } }
        - { name: tokens, secret: { secretName: {{ .Values.secrets.tokens }} } }
        {{- with .Values.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
