{{- /* The whole cores among `cores`, which is a CPU quantity such as 2, 1.5 or 500m. A smaller pod still has one slot. */}}
{{- define "slots" -}}
{{- $cores := toString .Values.cores }}
{{- if not (regexMatch `^([0-9]+m|[0-9]*\.?[0-9]+)$` $cores) }}
{{- fail (printf "cores is %q: set it to an amount of CPU, such as 2, 1.5 or 500m" $cores) }}
{{- end }}
{{- divf (trimSuffix "m" $cores) (hasSuffix "m" $cores | ternary 1000 1) | int | max 1 }}
{{- end }}
