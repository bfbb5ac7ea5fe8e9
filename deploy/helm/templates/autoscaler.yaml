{{- if .Values.maxReplicas }}
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata:
  name: {{ .Release.Name }}
  labels: {{ include "labels" . }}
spec:
  scaleTargetRef: { apiVersion: apps/v1, kind: StatefulSet, name: {{ .Release.Name }} }
  minReplicas: {{ .Values.replicas }}
  maxReplicas: {{ .Values.maxReplicas }}
  metrics:
    - type: External
      external:
        metric: { name: highwater_pipeline_wanted_slots }
        # Kubernetes ignores an excess of up to a tenth, so with a higher target a pipeline could wait for slots forever
        target: { type: AverageValue, averageValue: {{ mul (include "slots" .) 900 }}m }
  behavior:
    # the disruption budget does not apply to scaling, and the pipelines of a pod need time to move
    scaleDown:
      stabilizationWindowSeconds: 900
      policies: [{ type: Pods, value: 1, periodSeconds: 600 }]
{{- end }}
