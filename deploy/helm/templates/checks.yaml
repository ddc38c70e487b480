{{- /* Values that would not work, or that Kubernetes would reject only after Helm has created other objects. */}}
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
{{- if and .Values.gateway.console.enabled (has (int .Values.gateway.console.port) (list 9100 9101 (int $service.port))) }}
{{- fail "gateway.console.port must differ from 9100, 9101 and gateway.service.port" }}
{{- end }}
{{- if not .Values.gateway.ingress.enabled }}
{{- if and .Values.gateway.ingress.extraHosts (not .Values.clientTls.issuerRef) }}
{{- fail "gateway.ingress.extraHosts needs gateway.ingress.enabled or clientTls.issuerRef" }}
{{- end }}
{{- if .Values.gateway.console.host }}
{{- fail "gateway.console.host needs gateway.ingress.enabled: behind another proxy, set gateway.options.console.url" }}
{{- end }}
{{- end }}
{{- $worker := .Values.worker }}
{{- range $context := list "securityContext" "podSecurityContext" }}
{{- range $field, $needed := dict "privileged" "true" "allowPrivilegeEscalation" "true" "runAsNonRoot" "false" "runAsUser" "0" }}
{{- if ne (get $worker $context | default dict | dig $field $needed | toString) $needed }}
{{- fail (printf "workers are privileged and run as root: remove worker.%s.%s" $context $field) }}
{{- end }}
{{- end }}
{{- end }}
{{- $workers := max 2 (int $worker.replicas) }}
{{- $unavailable := $worker.maxUnavailable }}
{{- if kindIs "string" $unavailable }}{{ $unavailable = div (trimSuffix "%" $unavailable | mul $workers | add 99) 100 }}{{ end }}
{{- if ge (int $unavailable) $workers }}
{{- fail (printf "worker.maxUnavailable lets a drain evict all of %d workers: lower it, or raise worker.replicas" $workers) }}
{{- end }}
{{- /* Patroni ignores these in a member's own file: CMDLINE_OPTIONS in its postgresql/config.py. */}}
{{- range $name, $_ := .Values.postgres.parameters }}
{{- if has (lower $name) (list "cluster_name" "hot_standby" "listen_addresses" "max_connections" "max_locks_per_transaction" "max_prepared_transactions" "max_replication_slots" "max_wal_senders" "max_worker_processes" "port" "track_commit_timestamp" "wal_keep_segments" "wal_keep_size" "wal_level" "wal_log_hints") }}
{{- fail (printf "the chart and Patroni set postgres.parameters.%s: remove it, or use your own database (postgres.existingSecret)" $name) }}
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
