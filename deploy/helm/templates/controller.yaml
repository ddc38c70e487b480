{{- $values := .Values.controller }}
{{- $ids := $values.ids | default list }}
{{- $role := dict "root" . "role" "controller" "values" $values "base" 1 "ids" $ids "portName" "grpc" "port" 7400 }}
{{- $existing := lookup "apps/v1" "StatefulSet" .Release.Namespace (include "hearth.roleName" $role) }}
{{- if $existing }}
{{- if not (has (int $existing.spec.replicas) (list 0 (int $values.replicas))) }}
{{- fail (printf "controller.replicas is %d in the running cluster and cannot be changed by an upgrade" (int $existing.spec.replicas)) }}
{{- end }}
{{- /* Without them pods would be the controllers again that were given up, whose data may still be on their volumes. */}}
{{- if and (not $ids) (contains "NODE_IDS" (toJson $existing.spec.template.spec.initContainers)) }}
{{- fail "controller.ids is missing: the running cluster has it, and must keep it (helm get values shows it)" }}
{{- end }}
{{- end }}
{{- if not (has (len $ids) (list 0 (int $values.replicas))) }}
{{- fail (printf "controller.ids must name %d controllers, one for each pod, or none" (int $values.replicas)) }}
{{- end }}
{{- range $ordinal, $id := $ids }}
{{- if and (le (int $id) (int $values.replicas)) (ne (int $id) (add1 $ordinal | int)) }}
{{- fail (printf "controller.ids: %d is the id that pod %d began with, and no other pod's" (int $id) (sub (int $id) 1)) }}
{{- end }}
{{- end }}
{{- $peers := dict }}
{{- range $ordinal := until (int $values.replicas) }}
{{- $_ := set $peers (add1 $ordinal | toString) (include "hearth.controllerHost" (dict "root" $ "ordinal" $ordinal)) }}
{{- end }}
{{- $options := dict
      "cluster_id" (include "hearth.clusterId" .)
      "listen" (printf "%s:7400" .Values.listenHost)
      "admin_listen" (printf "%s:7480" .Values.listenHost)
      "region" .Values.region
      "peers" $peers
      "workers" (dict "lease" .Values.workerLease "forget_after" "30s")
      "tls" (include "hearth.tls" $role | fromJson)
      "telemetry" (include "hearth.telemetry" . | fromJson) }}
{{- with .Values.sandbox }}
{{- $_ := set $options "accounts" (dict "sandbox" .) }}
{{- end }}
{{- if .Values.storage.enabled }}
{{- $_ := set $options "backup" (dict "storage_address" (include "hearth.storageHost" .)) }}
{{- end }}
{{- /* Workers cannot choose their labels. An empty table is needed too: it lets workers drop their earlier labels. */}}
{{- $_ := set $options "worker_labels" (dict "101-200" (.Values.worker.labels | default dict)) }}
{{- $_ := set $options "backup" (merge (dict "keep_local" 3) ($options.backup | default dict)) }}
{{- /* The Secrets with the keys of S3 servers, by the name of their directory in /etc/hearth. */}}
{{- $_ := set $role "buckets" dict }}
{{- range $table, $value := dict "blobs" "s3SecretName" "backup" "backupSecretName" }}
{{- with get $values $value }}
{{- if not (dig $table "s3" "bucket" "" ($values.options | default dict)) }}
{{- fail (printf "controller.%s needs controller.options.%s.s3.bucket" $value $table) }}
{{- end }}
{{- $_ := set $role.buckets (printf "%s-s3" $table) . }}
{{- $_ := mergeOverwrite $options (dict $table (dict "s3" (dict "secret_access_key_file" (printf "/etc/hearth/%s-s3/secret-access-key" $table)))) }}
{{- end }}
{{- end }}
{{- $_ := set $role "options" (mergeOverwrite $options ($values.options | default dict | deepCopy)) }}
{{- $silent := $role.options.workers.silent_after | default "2s" }}
{{- if le (include "hearth.milliseconds" .Values.workerLease | int64) (include "hearth.milliseconds" $silent | int64) }}
{{- fail (printf "workerLease is %s: it must be longer than %s, after which a silent worker counts as gone" .Values.workerLease $silent) }}
{{- end }}
{{- $_ := set $role "head" (printf "node_id = @NODE_ID@\nadvertise = \"@POD_NAME@.%s:7400\"\ndata_dir = \"/var/lib/hearth/controller@LATER@\"" (include "hearth.roleDomain" $role)) }}
{{- $_ := set $role "config" (include "hearth.config" $role) }}
{{ $role.config }}
---
{{ include "hearth.headless" $role }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ include "hearth.roleName" $role }}
  labels:
    {{- include "hearth.roleLabels" $role | nindent 4 }}
spec:
  replicas: {{ $values.replicas }}
  serviceName: {{ include "hearth.roleName" $role }}
  # One controller is not ready before a majority is there.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      {{- include "hearth.roleSelector" $role | nindent 6 }}
  template:
    {{- include "hearth.pod" (set $role "pod" (include "hearth.controllerPod" $role)) | nindent 4 }}
  volumeClaimTemplates:
    - {{- include "hearth.claim" $values.volume | nindent 6 }}
{{- if and .Values.podDisruptionBudget.enabled (gt (int $values.replicas) 1) }}
---
{{ include "hearth.budget" $role }}
{{- end }}

{{- define "hearth.controllerPod" -}}
metadata:
  {{- include "hearth.podMeta" . | nindent 2 }}
spec:
  {{- include "hearth.podSpec" . | nindent 2 }}
  securityContext:
    {{- include "hearth.nobody" .root | nindent 4 }}
  terminationGracePeriodSeconds: 60
  initContainers:
    - {{- include "hearth.configure" . | nindent 6 }}
    {{- if .root.Values.tls.enabled }}
    - {{- include "hearth.certify" . | nindent 6 }}
    {{- end }}
  containers:
    - {{- include "hearth.container" . | nindent 6 }}
      env:
        {{- include "hearth.masterKey" .root | nindent 8 }}
        - {name: HEARTH_HELM_RELEASE, value: {{ include "hearth.release" .root | quote }}}
      ports:
        - {name: grpc, containerPort: 7400}
        - {name: admin, containerPort: 7480}
      resources:
        {{- toYaml .values.resources | nindent 8 }}
      securityContext:
        {{- include "hearth.unprivileged" .root | nindent 8 }}
      volumeMounts:
        - {name: config, mountPath: /etc/hearth/config, readOnly: true}
        - {name: data, mountPath: /var/lib/hearth}
        {{- if .root.Values.tls.enabled }}
        {{- include "hearth.tlsMounts" . | nindent 8 }}
        {{- end }}
        {{- range $name, $_ := .buckets }}
        - {name: {{ $name }}, mountPath: /etc/hearth/{{ $name }}, readOnly: true}
        {{- end }}
  volumes:
    {{- include "hearth.configVolumes" . | nindent 4 }}
    {{- if .root.Values.tls.enabled }}
    {{- include "hearth.tlsVolumes" . | nindent 4 }}
    {{- end }}
    {{- range $name, $secret := .buckets }}
    - {name: {{ $name }}, secret: {secretName: {{ $secret | quote }}}}
    {{- end }}
{{- end }}
