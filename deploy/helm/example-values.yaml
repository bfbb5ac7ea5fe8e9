# An example of the optional values, which tools/manifests.sh validates.
maxReplicas: 8
cores: 3500m
cpuLimit: 4
spillSize: 50Gi
imagePullSecrets: [{ name: registry }]
nodeSelector: { pool: streaming }
tolerations: [{ key: dedicated, value: streaming, effect: NoSchedule }]
podLabels: { azure.workload.identity/use: "true" }
podAnnotations: { example.com/team: data }
serviceAnnotations: { example.com/team: data }

# Certificates and passwords for Kafka, which tables can name as files.
extraVolumes: [{ name: kafka, secret: { secretName: kafka-client } }]
extraVolumeMounts: [{ name: kafka, mountPath: /etc/kafka, readOnly: true }]
extraArgs: [--secrets=/etc/kafka]
