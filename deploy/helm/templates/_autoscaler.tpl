{{/* The workers' HorizontalPodAutoscaler, or KEDA's ScaledObject, from (dict "root" $ "role" "worker" "values" ..). */}}
{{- define "hearth.autoscaler" -}}
{{- $scaling := .values.autoscaling -}}
{{- $name := include "hearth.roleName" . -}}
{{- if gt (int .values.replicas) (int $scaling.maxReplicas) -}}
{{- fail (printf "worker.replicas is the least number of workers: raise worker.autoscaling.maxReplicas to %d or more" (int .values.replicas)) -}}
{{- end -}}
{{- $limit := (.values.resources.limits).cpu -}}
{{- range $scaling.metrics -}}
{{- $target := and (eq (dig "resource" "name" "" .) "cpu") (dig "resource" "target" "averageValue" "" .) -}}
{{- /* Kubernetes does not scale within 10 % of the target. */ -}}
{{- if and $limit $target (not $scaling.keda.enabled) (le (include "hearth.millicores" $limit | mul 10) (include "hearth.millicores" $target | mul 11)) -}}
{{- fail (printf "workers with a CPU limit of %v never exceed the autoscaler's target of %v: lower it in worker.autoscaling.metrics" $limit $target) -}}
{{- end -}}
{{- end -}}
apiVersion: {{ ternary "keda.sh/v1alpha1" "autoscaling/v2" $scaling.keda.enabled }}
kind: {{ ternary "ScaledObject" "HorizontalPodAutoscaler" $scaling.keda.enabled }}
metadata:
  name: {{ $name }}
  labels:
    {{- include "hearth.roleLabels" . | nindent 4 }}
  {{- if $scaling.keda.enabled }}
  annotations:
    # In the upgrade that enables KEDA, the chart's own autoscaler still exists.
    scaledobject.keda.sh/transfer-hpa-ownership: "true"
  {{- end }}
spec:
  scaleTargetRef: {apiVersion: apps/v1, kind: StatefulSet, name: {{ $name }}}
  {{- if $scaling.keda.enabled }}
  minReplicaCount: {{ .values.replicas }}
  maxReplicaCount: {{ $scaling.maxReplicas }}
  advanced:
    horizontalPodAutoscalerConfig:
      name: {{ $name }}
      behavior: {{ toJson $scaling.behavior }}
  triggers:
    # The number of workers is the sum divided by the threshold, so a Pending pod does not ask for more.
    - type: prometheus
      metricType: AverageValue
      metadata:
        serverAddress: {{ required "worker.autoscaling.keda needs prometheusUrl" $scaling.keda.prometheusUrl | quote }}
        query: sum(avg_over_time(hearth_worker_saturation{namespace="{{ .root.Release.Namespace }}",pod=~"{{ $name }}-[0-9]+"}[1m]))
        threshold: {{ $scaling.keda.targetSaturation | quote }}
        # Without the metric, the number stays as it is.
        ignoreNullValues: "false"
        {{- with $scaling.keda.authModes }}
        authModes: {{ . | quote }}
        {{- end }}
      {{- with $scaling.keda.authenticationRef }}
      authenticationRef: {{ toJson . }}
      {{- end }}
  {{- else }}
  minReplicas: {{ .values.replicas }}
  maxReplicas: {{ $scaling.maxReplicas }}
  metrics: {{ toJson $scaling.metrics }}
  behavior: {{ toJson $scaling.behavior }}
  {{- end }}
{{- end -}}

{{/* A quantity of CPUs in millicores. */}}
{{- define "hearth.millicores" -}}
{{- toString . | trimSuffix "m" | mulf (ternary 1 1000 (toString . | hasSuffix "m")) | int64 -}}
{{- end -}}
