{{- $values := .Values.worker }}
{{- $role := dict "root" . "role" "worker" "values" $values "base" 101 "portName" "grpc" "port" 9120 }}
{{- if not .Values.tls.enabled }}
{{- $network := ($values.options).network | default dict }}
{{- if not (or (eq ($network.mode | default "auto") "isolated") $network.deny) }}
{{- fail "tls.enabled: false lets whoever reaches a controller act as a node, and functions reach it: set worker.options.network.mode to isolated, or worker.options.network.deny to the networks of pods and services" }}
{{- end }}
{{- end }}
{{- $options := dict
      "cluster_id" (include "hearth.clusterId" .)
      "listen" (printf "%s:9120" .Values.listenHost)
      "admin_listen" (printf "%s:9121" .Values.listenHost)
      "data_dir" "/var/lib/hearth/worker"
      "runtimes_dir" "/var/lib/hearth/runtimes"
      "controllers" (include "hearth.controllers" . | fromJsonArray)
      "region" .Values.region
      "lease" .Values.workerLease
      "memory_mib" $values.memoryMib
      "drain_timeout" (printf "%ds" (int $values.drainSeconds))
      "labels" ($values.labels | default dict)
      "delegated_cgroup" true
      "network" (dict "cluster_domain" .Values.clusterDomain)
      "sandbox" (.Values.sandbox | default "native")
      "tls" (include "hearth.tls" $role | fromJson)
      "telemetry" (include "hearth.telemetry" . | fromJson) }}
{{- $_ := set $role "options" (mergeOverwrite $options ($values.options | default dict | deepCopy)) }}
{{- /* Traffic of functions comes from their worker's pod, so NetworkPolicies cannot stop it. Workers reject the address of the
     Kubernetes API, and these ports of any host: those of the API server, etcd and kubelets, and the internal ones of Hearth. */}}
{{- $deny := append (dig "network" "deny" list $role.options) "@KUBERNETES_API@" }}
{{- range list 6443 2379 2380 10250 10255 7400 7480 7600 7608 7632 7680 9101 9120 9121 }}
{{- $deny = append $deny (printf "0.0.0.0/0:%d" .) }}
{{- end }}
{{- if ne (toString $values.lookupApiServers) "false" }}
{{- $servers := lookup "discovery.k8s.io/v1" "EndpointSlice" "default" "kubernetes" | default dict }}
{{- /* Functions have no IPv6. */}}
{{- range $server := ternary $servers.endpoints list (eq (get $servers "addressType") "IPv4") }}
{{- range $servers.ports }}
{{- $deny = append $deny (printf "%s/32:%d" (first $server.addresses) (int .port)) }}
{{- end }}
{{- end }}
{{- end }}
{{- $_ := set $role.options.network "deny" $deny }}
{{- $_ := set $role "head" (printf "node_id = @NODE_ID@\nadvertise = \"@POD_NAME@.%s:9120\"" (include "hearth.roleDomain" $role)) }}
{{- $_ := set $role "config" (include "hearth.config" $role) }}
{{- $resources := deepCopy $values.resources }}
{{- $requests := mergeOverwrite (dict "memory" (printf "%dMi" (add 512 (int $values.memoryMib)))) ($resources.requests | default dict) }}
{{- $_ := set $role "resources" (set $resources "requests" $requests) }}
{{- with dig "limits" "memory" "" $resources }}
{{- if lt (include "hearth.mib" . | int64) (add 512 (int $values.memoryMib)) }}
{{- fail (printf "worker.resources.limits.memory must be at least %dMi, because the pod includes the sandboxes (worker.memoryMib)" (add 512 (int $values.memoryMib))) }}
{{- end }}
{{- end }}
{{- $isAutoscaled := and $values.autoscaling.enabled (gt (int $values.replicas) 0) }}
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
  {{- /* Each upgrade would reset the number that the autoscaler has chosen. */}}
  {{- if not $isAutoscaled }}
  replicas: {{ $values.replicas }}
  {{- end }}
  serviceName: {{ include "hearth.roleName" $role }}
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      {{- include "hearth.roleSelector" $role | nindent 6 }}
  template:
    {{- include "hearth.pod" (set $role "pod" (include "hearth.workerPod" $role)) | nindent 4 }}
  volumeClaimTemplates:
    # Holds the worker's incarnation, which must never go back: a node id keeps its volume.
    - {{- include "hearth.claim" $values.volume | nindent 6 }}
{{- if and .Values.podDisruptionBudget.enabled (or $isAutoscaled (gt (int $values.replicas) 1)) }}
---
{{ include "hearth.budget" $role }}
{{- end }}
{{- if $isAutoscaled }}
---
{{ include "hearth.autoscaler" $role }}
{{- end }}

{{- define "hearth.workerPod" -}}
metadata:
  {{- include "hearth.podMeta" . | nindent 2 }}
spec:
  {{- include "hearth.podSpec" . | nindent 2 }}
  terminationGracePeriodSeconds: {{ add 30 (int .values.drainSeconds) }}
  initContainers:
    - {{- include "hearth.configure" . | nindent 6 }}
    {{- if .root.Values.tls.enabled }}
    - {{- include "hearth.certify" . | nindent 6 }}
    {{- end }}
    # The runtimes directory is on the volume, so that runtimes can be added. It gets links to those of the image, except where an
    # added runtime has the same name.
    - name: link-runtimes
      {{- include "hearth.image" . | nindent 6 }}
      command: [sh, -euc]
      args:
        - |
          mkdir -p "$2"
          for link in "$2"/*; do [ ! -L "$link" ] || rm "$link"; done
          for pack in "$1"/*; do [ ! -d "$pack" ] || [ -e "$2/${pack##*/}" ] || ln -s "$pack" "$2"; done
        - link-runtimes
        - /usr/share/hearth/packs
        - /var/lib/hearth/runtimes
      resources:
        requests: {cpu: 10m, memory: 16Mi}
      securityContext:
        {{- include "hearth.unprivileged" .root | nindent 8 }}
      volumeMounts:
        - {name: data, mountPath: /var/lib/hearth}
  containers:
    - {{- include "hearth.container" . | nindent 6 }}
      # With hostDevices the default, a file in /dev, would be one of the node's.
      terminationMessagePath: /run/termination-log
      ports:
        - {name: grpc, containerPort: 9120}
        - {name: admin, containerPort: 9121}
      resources:
        {{- toYaml .resources | nindent 8 }}
      # Sandboxes are namespaces, mounts and cgroups, which a worker makes on the node itself.
      securityContext:
        privileged: true
        runAsUser: 0
      volumeMounts:
        - {name: config, mountPath: /etc/hearth/config, readOnly: true}
        - {name: data, mountPath: /var/lib/hearth}
        - {name: secrets, mountPath: /run/hearth}
        {{- if .root.Values.tls.enabled }}
        {{- include "hearth.tlsMounts" . | nindent 8 }}
        {{- end }}
        {{- if .values.hostDevices }}
        - {name: devices, mountPath: /dev}
        {{- end }}
        {{- range $name, $source := .values.fileSystems }}
        - {name: files-{{ $name }}, mountPath: /srv/{{ $name }}}
        {{- end }}
  volumes:
    {{- include "hearth.configVolumes" . | nindent 4 }}
    # Environments and identity tokens of functions, which must not get on the node's disk. On a host /run is in memory.
    - name: secrets
      emptyDir: {medium: Memory}
    {{- if .root.Values.tls.enabled }}
    {{- include "hearth.tlsVolumes" . | nindent 4 }}
    {{- end }}
    {{- if .values.hostDevices }}
    - name: devices
      hostPath: {path: /dev, type: Directory}
    {{- end }}
    {{- range $name, $source := .values.fileSystems }}
    - name: files-{{ $name }}
      {{- toYaml $source | nindent 6 }}
    {{- end }}
{{- end }}
