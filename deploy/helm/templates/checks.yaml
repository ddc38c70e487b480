{{- /* Mistakes that Kubernetes would refuse only after Helm has created other objects. */}}
{{- $name := include "hearth.fullname" . }}
{{- if not (regexMatch "^[a-z]([-a-z0-9]*[a-z0-9])?$" $name) }}
{{- fail (printf "the release %q would have the Service %q, whose name Kubernetes refuses: choose a release name of a-z, 0-9 and \"-\" that begins with a letter, or set fullnameOverride to such a name" .Release.Name $name) }}
{{- end }}
{{- $service := .Values.gateway.service }}
{{- if and $service.loadBalancerSourceRanges (ne $service.type "LoadBalancer") }}
{{- fail (printf "gateway.service.loadBalancerSourceRanges needs gateway.service.type LoadBalancer, and that is %s: remove the ranges, or limit who calls by networkPolicy.gatewayFrom" $service.type) }}
{{- end }}
{{- range $field, $types := dict "loadBalancerClass" "LoadBalancer" "loadBalancerIP" "LoadBalancer" "nodePort" "NodePort or LoadBalancer" "consoleNodePort" "NodePort or LoadBalancer" "externalTrafficPolicy" "NodePort or LoadBalancer" }}
{{- if and (get $service $field) (not (contains $service.type $types)) }}
{{- fail (printf "gateway.service.%s needs gateway.service.type %s, and that is %s" $field $types $service.type) }}
{{- end }}
{{- end }}
{{- /* Without a cluster and --api-versions, `helm template` knows no kinds, so nothing is checked. */}}
{{- $versions := .Capabilities.APIVersions }}
{{- if and .Values.podMonitor.enabled (has "apps/v1/StatefulSet" $versions) (not (has "monitoring.coreos.com/v1/PodMonitor" $versions)) }}
{{- fail "podMonitor.enabled needs the Prometheus operator, and this cluster has no PodMonitor: install the operator first, or set podMonitor.enabled to false" }}
{{- end }}
{{- if and .Values.clientTls.issuerRef (has "apps/v1/StatefulSet" $versions) (not (has "cert-manager.io/v1/Certificate" $versions)) }}
{{- fail "clientTls.issuerRef needs cert-manager, and this cluster has no Certificate: install cert-manager first, or use clientTls.secretName" }}
{{- end }}
{{- if and .Values.worker.autoscaling.keda.enabled (has "apps/v1/StatefulSet" $versions) (not (has "keda.sh/v1alpha1/ScaledObject" $versions)) }}
{{- fail "worker.autoscaling.keda.enabled needs KEDA, and this cluster has no ScaledObject: install KEDA first" }}
{{- end }}
{{- if and .Values.worker.autoscaling.keda.enabled (not .Values.worker.autoscaling.enabled) }}
{{- fail "worker.autoscaling.keda.enabled needs worker.autoscaling.enabled" }}
{{- end }}
{{- if and .Values.worker.autoscaling.keda.enabled .Values.networkPolicy.enabled (not .Values.networkPolicy.metricsFrom) }}
{{- fail "worker.autoscaling.keda needs the workers' metrics, which nobody may read: add Prometheus to networkPolicy.metricsFrom" }}
{{- end }}
{{- /* `lookup` finds nothing without a cluster, or if Helm is still to create the namespace. */}}
{{- $namespace := lookup "v1" "Namespace" "" .Release.Namespace | default dict }}
{{- $level := dig "metadata" "labels" "pod-security.kubernetes.io/enforce" "privileged" $namespace }}
{{- if and (ne $level "privileged") (gt (int .Values.worker.replicas) 0) }}
{{- fail (printf "the namespace %s refuses privileged pods (pod-security.kubernetes.io/enforce: %s), and workers are privileged. Run this first: kubectl label --overwrite namespace %s pod-security.kubernetes.io/enforce=privileged" .Release.Namespace $level .Release.Namespace) }}
{{- end }}
