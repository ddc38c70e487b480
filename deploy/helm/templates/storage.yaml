{{- if .Values.storage.enabled }}
{{- $values := .Values.storage }}
{{- $role := dict "root" . "role" "storage" "values" $values "base" 301 "portName" "http" "port" 7600 }}
{{- $options := dict
      "cluster_id" (include "hearth.clusterId" .)
      "listen" (printf "%s:7600" .Values.listenHost)
      "admin_listen" (printf "%s:7680" .Values.listenHost)
      "data_dir" "/var/lib/hearth/storage"
      "controllers" (include "hearth.controllers" . | fromJsonArray)
      "region" .Values.region
      "account_id" .Values.accountId
      "tls" (include "hearth.tls" $role | fromJson)
      "telemetry" (include "hearth.telemetry" . | fromJson) }}
{{- $_ := set $role "options" (mergeOverwrite $options (deepCopy $values.options)) }}
{{- $_ := set $role "head" "node_id = @NODE_ID@" }}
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
  # The role does not replicate. It has no disruption budget, which would block every drain of its node.
  replicas: 1
  serviceName: {{ include "hearth.roleName" $role }}
  # With the default policy, an upgrade cannot replace a pod that is not ready.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      {{- include "hearth.roleSelector" $role | nindent 6 }}
  template:
    metadata:
      {{- include "hearth.podMeta" $role | nindent 6 }}
    spec:
      {{- include "hearth.podSpec" $role | nindent 6 }}
      securityContext:
        {{- include "hearth.nobody" . | nindent 8 }}
      terminationGracePeriodSeconds: 60
      initContainers:
        - {{- include "hearth.configure" $role | nindent 10 }}
        {{- if .Values.tls.enabled }}
        - {{- include "hearth.certify" $role | nindent 10 }}
        {{- end }}
      containers:
        - {{- include "hearth.container" $role | nindent 10 }}
          ports:
            - {name: http, containerPort: 7600}
            - {name: admin, containerPort: 7680}
          resources:
            {{- toYaml $values.resources | nindent 12 }}
          securityContext:
            {{- include "hearth.unprivileged" . | nindent 12 }}
          volumeMounts:
            - {name: config, mountPath: /etc/hearth/config, readOnly: true}
            - {name: data, mountPath: /var/lib/hearth}
            {{- if .Values.tls.enabled }}
            {{- include "hearth.tlsMounts" $role | nindent 12 }}
            {{- end }}
      volumes:
        {{- include "hearth.configVolumes" $role | nindent 8 }}
        {{- if .Values.tls.enabled }}
        {{- include "hearth.tlsVolumes" $role | nindent 8 }}
        {{- end }}
  volumeClaimTemplates:
    - {{- include "hearth.claim" $values.volume | nindent 6 }}
{{- end }}
