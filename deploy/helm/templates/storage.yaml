{{- if .Values.storage.enabled }}
{{- $values := .Values.storage }}
{{- $role := dict "root" . "role" "storage" "values" $values }}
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
{{- $postgres := .Values.postgres }}
{{- /* The keys of Secrets that are mounted, by the name of their directory in /etc/hearth. */}}
{{- $files := dict }}
{{- if and $postgres.existingSecret $postgres.url }}
{{- fail "postgres has both existingSecret and url: remove one" }}
{{- else if $postgres.existingSecret }}
{{- $_ := set $files "postgres-url" (list $postgres.existingSecret $postgres.urlKey) }}
{{- $_ := set $options "postgres" (dict "url_file" (printf "/etc/hearth/postgres-url/%s" $postgres.urlKey)) }}
{{- else if $postgres.url }}
{{- $_ := set $options "postgres" (dict "url" $postgres.url) }}
{{- else if $postgres.caSecretName }}
{{- fail "postgres.caSecretName is for your own database: set postgres.existingSecret too" }}
{{- else }}
{{- /* Rows with their indexes take up to twice their bytes, and WAL takes up to a fifth of the volume. */}}
{{- $_ := set $options "postgres" (dict "url" (include "hearth.postgresUrl" .) "capacity_mb" (div (include "hearth.postgresMib" .) 3)) }}
{{- $_ := set $files "postgres-ca" (list (include "hearth.postgresSecret" .) "ca.pem") }}
{{- $_ := set $role "password" (include "hearth.postgresSecret" .) }}
{{- end }}
{{- with $postgres.caSecretName }}
{{- $_ := set $files "postgres-ca" (list . "ca.crt") }}
{{- end }}
{{- $objects := $values.objects }}
{{- if or $objects.url $objects.bucket $objects.region $objects.existingSecret $objects.caSecretName }}
{{- if not (and $objects.url $objects.bucket $objects.existingSecret) }}
{{- fail "storage.objects needs url, bucket and existingSecret" }}
{{- end }}
{{- $_ := set $options "objects" (dict "url" $objects.url "bucket" $objects.bucket "region" ($objects.region | default .Values.region)) }}
{{- $_ := set $role "keys" (dict "objects" $objects.existingSecret) }}
{{- with $objects.caSecretName }}
{{- $_ := set $files "objects-ca" (list . "ca.crt") }}
{{- $_ := set $options.objects "ca" "/etc/hearth/objects-ca/ca.crt" }}
{{- end }}
{{- end }}
{{- $_ := set $role "options" (mergeOverwrite $options ($values.options | default dict | deepCopy)) }}
{{- $_ := set $role "files" $files }}
{{- $_ := set $role "head" "node_id = @NODE_ID@" }}
{{- $_ := set $role "config" (include "hearth.config" $role) }}
{{ $role.config }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ include "hearth.roleName" $role }}
  labels:
    {{- include "hearth.roleLabels" $role | nindent 4 }}
spec:
  selector:
    {{- include "hearth.roleSelector" $role | nindent 4 }}
  ports:
    - {name: http, port: 7600, targetPort: http}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ include "hearth.roleName" $role }}
  labels:
    {{- include "hearth.roleLabels" $role | nindent 4 }}
spec:
  replicas: {{ $values.replicas }}
  {{- include "hearth.strategy" $values | nindent 2 }}
  selector:
    matchLabels:
      {{- include "hearth.roleSelector" $role | nindent 6 }}
  template:
    {{- include "hearth.pod" (set $role "pod" (include "hearth.storagePod" $role)) | nindent 4 }}
{{- if and .Values.podDisruptionBudget.enabled (gt (int $values.replicas) 1) }}
---
{{ include "hearth.budget" $role }}
{{- end }}
{{- end }}

{{- define "hearth.storagePod" -}}
{{- $postgres := .root.Values.postgres -}}
{{- $objects := .values.objects -}}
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
      # The Service needs a moment to forget a pod; until then connections still arrive.
      lifecycle:
        preStop:
          exec: {command: [sleep, "5"]}
      {{- if $postgres.caSecretName }}
      # This CA replaces the system's, because a URL from an operator's Secret has no sslrootcert.
      env:
        - {name: SSL_CERT_FILE, value: /etc/hearth/postgres-ca/ca.crt}
        {{- if or (and (hasPrefix "https:" $objects.url) (not $objects.caSecretName)) (hasPrefix "https:" .root.Values.telemetry.otlpEndpoint) }}
        - {name: SSL_CERT_DIR, value: /etc/ssl/certs}
        {{- end }}
      {{- end }}
      ports:
        - {name: http, containerPort: 7600}
        - {name: admin, containerPort: 7680}
      resources:
        {{- toYaml .values.resources | nindent 8 }}
      securityContext:
        {{- include "hearth.unprivileged" .root | nindent 8 }}
      volumeMounts:
        - {name: config, mountPath: /etc/hearth/config, readOnly: true}
        - {name: data, mountPath: /var/lib/hearth}
        {{- range $name, $_ := .files }}
        - {name: {{ $name }}, mountPath: /etc/hearth/{{ $name }}, readOnly: true}
        {{- end }}
        {{- if .root.Values.tls.enabled }}
        {{- include "hearth.tlsMounts" . | nindent 8 }}
        {{- end }}
  volumes:
    {{- include "hearth.configVolumes" . | nindent 4 }}
    {{- if .root.Values.tls.enabled }}
    {{- include "hearth.tlsVolumes" . | nindent 4 }}
    {{- end }}
    {{- range $name, $file := .files }}
    - name: {{ $name }}
      secret:
        secretName: {{ first $file | quote }}
        items: [{key: {{ last $file | quote }}, path: {{ last $file | quote }}}]
    {{- end }}
    - {name: data, emptyDir: {}}
{{- end }}
