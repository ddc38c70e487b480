{{- $values := .Values.gateway }}
{{- $role := dict "root" . "role" "gateway" "values" $values }}
{{- $service := printf "%s.%s" (include "hearth.fullname" .) .Release.Namespace }}
{{- $options := dict
      "cluster_id" (include "hearth.clusterId" .)
      "listen" (printf "%s:9100" .Values.listenHost)
      "admin_listen" (printf "%s:9101" .Values.listenHost)
      "controllers" (include "hearth.controllers" . | fromJsonArray)
      "region" .Values.region
      "account_id" .Values.accountId
      "auth" "sigv4"
      "domain" (include "hearth.url" .)
      "trusted_proxies" (.Values.trustedProxies | default list)
      "plain_http" .Values.plainHttp
      "shutdown_timeout" (printf "%ds" (int $values.shutdownSeconds))
      "tls" (include "hearth.tls" $role | fromJson)
      "telemetry" (include "hearth.telemetry" . | fromJson) }}
{{- if and (not .Values.plainHttp) (or $values.ingress.enabled (hasPrefix "http:" .Values.domain)) }}
{{- fail "plainHttp: false needs an https domain and no gateway.ingress, which sends plain HTTP to the gateways: use gateway.service.type" }}
{{- end }}
{{- if $values.console.enabled }}
{{- $_ := set $options "console" (dict "listen" (printf "%s:%d" .Values.listenHost (int $values.console.port))) }}
{{- end }}
{{- with include "hearth.consoleHost" . }}
{{- $_ := set $options.console "url" (regexReplaceAll "//[^:]+" $.Values.domain (printf "//%s" .)) }}
{{- end }}
{{- $clientTls := include "hearth.clientTlsSecret" . }}
{{- if $clientTls }}
{{- $_ := set $options "client_tls" (dict "cert" "/etc/hearth/client-tls/tls.crt" "key" "/etc/hearth/client-tls/tls.key") }}
{{- end }}
{{- if .Values.storage.enabled }}
{{- $_ := set $options "storage" (dict "address" (include "hearth.storageHost" .)) }}
{{- end }}
{{- $keys := dict }}
{{- $cas := dict }}
{{- range $service, $server := .Values.externalStorage }}
{{- if $server.url }}
{{- $endpoint := dict "url" $server.url "region" ($server.region | default "") }}
{{- with $server.existingSecret }}
{{- $_ := set $keys $service . }}
{{- if dig "endpoints" $service "access_key_id" "" ($values.options | default dict) }}
{{- fail (printf "externalStorage.%s.existingSecret and gateway.options.endpoints.%s both have a key: remove one" $service $service) }}
{{- end }}
{{- end }}
{{- with $server.caSecretName }}
{{- $_ := set $cas $service . }}
{{- $_ := set $endpoint "ca" (printf "/etc/hearth/%s-ca/ca.crt" $service) }}
{{- end }}
{{- $_ := mergeOverwrite $options (dict "endpoints" (dict $service $endpoint)) }}
{{- else if or $server.region $server.existingSecret $server.caSecretName }}
{{- fail (printf "externalStorage.%s.url is missing" $service) }}
{{- end }}
{{- end }}
{{- $_ := set $role "keys" $keys }}
{{- $_ := set $role "options" (mergeOverwrite $options ($values.options | default dict | deepCopy)) }}
{{- $names := list (printf "%s.svc.%s" $service .Values.clusterDomain) (printf "%s.svc" $service) $service (include "hearth.fullname" .) }}
{{- $_ := set $role.options "names" (concat $names ($role.options.names | default list) | uniq) }}
{{- $grace := div (add 999 (include "hearth.milliseconds" ($role.options.drain_grace | default "5s"))) 1000 }}
{{- $_ := set $role "head" "node_id = @NODE_ID@\nadvertise = \"@POD_IP@:9100\"" }}
{{- $_ := merge $role (dict "grace" $grace "cas" $cas "clientTls" $clientTls) }}
{{- $_ := set $role "config" (include "hearth.config" $role) }}
{{ $role.config }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ include "hearth.fullname" . | quote }}
  labels:
    {{- merge (include "hearth.roleLabels" $role | fromYaml) ($values.service.labels | default dict) | toYaml | nindent 4 }}
  {{- with $values.service.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ $values.service.type }}
  {{- range $field := list "clusterIP" "externalTrafficPolicy" "ipFamilyPolicy" "loadBalancerClass" "loadBalancerIP" "loadBalancerSourceRanges" "sessionAffinity" }}
  {{- with get $values.service $field }}
  {{ $field }}: {{ toJson . }}
  {{- end }}
  {{- end }}
  selector:
    {{- include "hearth.roleSelector" $role | nindent 4 }}
  ports:
    - {name: http, port: {{ $values.service.port }}, targetPort: http{{ with $values.service.nodePort }}, nodePort: {{ . }}{{ end }}}
    {{- if $values.console.enabled }}
    - {name: console, port: {{ $values.console.port }}, targetPort: console{{ with $values.service.consoleNodePort }}, nodePort: {{ . }}{{ end }}}
    {{- end }}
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
    {{- include "hearth.pod" (set $role "pod" (include "hearth.gatewayPod" $role)) | nindent 4 }}
{{- if and .Values.podDisruptionBudget.enabled (gt (int $values.replicas) 1) }}
---
{{ include "hearth.budget" $role }}
{{- end }}

{{- define "hearth.gatewayPod" -}}
metadata:
  {{- include "hearth.podMeta" . | nindent 2 }}
spec:
  {{- include "hearth.podSpec" . | nindent 2 }}
  securityContext:
    {{- include "hearth.nobody" .root | nindent 4 }}
  {{- /* The Service forgets the pod (preStop), then load balancers do (drain_grace), then requests end. */}}
  terminationGracePeriodSeconds: {{ add 10 .grace (int .values.shutdownSeconds) }}
  initContainers:
    - {{- include "hearth.configure" . | nindent 6 }}
    {{- if .root.Values.tls.enabled }}
    - {{- include "hearth.certify" . | nindent 6 }}
    {{- end }}
  containers:
    - {{- include "hearth.container" . | nindent 6 }}
      # The Service needs a moment to forget a pod; until then requests still arrive.
      lifecycle:
        preStop:
          exec: {command: [sleep, "5"]}
      env:
        {{- include "hearth.credentials" .root | nindent 8 }}
      ports:
        - {name: http, containerPort: 9100}
        - {name: admin, containerPort: 9101}
        {{- if .values.console.enabled }}
        - {name: console, containerPort: {{ .values.console.port }}}
        {{- end }}
      resources:
        {{- toYaml .values.resources | nindent 8 }}
      securityContext:
        {{- include "hearth.unprivileged" .root | nindent 8 }}
      volumeMounts:
        - {name: config, mountPath: /etc/hearth/config, readOnly: true}
        {{- range $service, $_ := .cas }}
        - {name: {{ $service }}-ca, mountPath: /etc/hearth/{{ $service }}-ca, readOnly: true}
        {{- end }}
        {{- if .clientTls }}
        - {name: client-tls, mountPath: /etc/hearth/client-tls, readOnly: true}
        {{- end }}
        {{- if .root.Values.tls.enabled }}
        {{- include "hearth.tlsMounts" . | nindent 8 }}
        {{- end }}
  volumes:
    {{- include "hearth.configVolumes" . | nindent 4 }}
    {{- range $service, $secret := .cas }}
    - {name: {{ $service }}-ca, secret: {secretName: {{ $secret | quote }}, items: [{key: ca.crt, path: ca.crt}]}}
    {{- end }}
    {{- with .clientTls }}
    - {name: client-tls, secret: {secretName: {{ . | quote }}}}
    {{- end }}
    {{- if .root.Values.tls.enabled }}
    {{- include "hearth.tlsVolumes" . | nindent 4 }}
    {{- end }}
{{- end }}
