# The image of deploy/Dockerfile, in your registry.
image: ""
# The bucket for the cluster's log and for checkpoints: s3://, gs:// or az://.
store: ""
replicas: 3
# Add pods up to this number when pipelines want more slots; 0 for never. It needs an adapter for external metrics.
maxReplicas: 0
# CPU that a pod requests, such as 2 or 1500m. It has a slot for each whole core, and at least one.
cores: 2
# Limit of a pod's CPU, for namespaces whose quota demands one; "" for none.
cpuLimit: ""
# Memory for all pipelines of a pod together.
memory: 4Gi
# Local disk that a pod requests for spilled state; "" for no request.
spillSize: 10Gi
# Time after a pod's return until pipelines move to it, or "off". It is longer than the pause between two pods of a rollout.
rebalanceAfter: 2m

secrets:
  # ca.pem, cert.pem and key.pem, valid for *.RELEASE-nodes.NAMESPACE.svc
  tls: highwater-tls
  # tokens
  tokens: highwater-tokens
  # Environment variables, such as the bucket's credentials. It need not exist.
  environment: highwater-store

# For a bucket that is reached by workload identity.
serviceAccountName: default
# Port for SQL clients; 0 for none.
postgresPort: 0
# Further options of `highwater server`, such as --env=KAFKA_*.
extraArgs: []

# These have the form that they have in a pod.
imagePullSecrets: []
tolerations: []
nodeSelector: {}
extraVolumes: []
extraVolumeMounts: []
podLabels: {}
podAnnotations: {}
# Annotations of the Service for clients.
serviceAnnotations: {}
