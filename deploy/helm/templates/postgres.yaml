{{- if include "hearth.hasPostgres" . }}
{{- $values := .Values.postgres }}
{{- $role := dict "root" . "role" "postgres" "values" $values "portName" "postgres" "port" 7632 }}
{{- $name := include "hearth.roleName" $role }}
{{- $secret := include "hearth.postgresSecret" . }}
{{- $running := lookup "apps/v1" "StatefulSet" .Release.Namespace $name | default dict }}
{{- if gt (int (dig "spec" "replicas" 0 $running)) (int $values.replicas) }}
{{- fail "postgres.replicas cannot be lowered: the pod that remains may lack the latest commits" }}
{{- end }}
{{- if lt (include "hearth.postgresMib" . | int64) 2048 }}
{{- fail "postgres.volume.size must be at least 2Gi" }}
{{- end }}
{{- $user := dict "runAsUser" 65532 "runAsGroup" 65532 }}
{{- range list .Values.podSecurityContext $values.podSecurityContext .Values.securityContext $values.securityContext }}
{{- $user = mergeOverwrite $user (pick (. | default dict) "runAsUser" "runAsGroup") }}
{{- end }}
{{- $files := dict
      "patroni.yaml" (include "hearth.patroni" .)
      "settings.yaml" (include "hearth.patroniSettings" .)
      "passwd" (printf "postgres:x:%d:%d::/tmp:/bin/sh\n" (int $user.runAsUser) (int $user.runAsGroup)) }}
{{- range $path, $_ := .Files.Glob "postgres/*.sh" }}
{{- $_ := set $files (base $path) ($.Files.Get $path) }}
{{- end }}
{{- $_ := set $role "config" (dict "stringData" $files | toYaml) }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  labels:
    {{- include "hearth.roleLabels" $role | nindent 4 }}
type: Opaque
{{ $role.config }}
---
{{ include "hearth.headless" $role }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}
  labels:
    {{- include "hearth.roleLabels" $role | nindent 4 }}
automountServiceAccountToken: false
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}
  labels:
    {{- include "hearth.roleLabels" $role | nindent 4 }}
rules:
  # Kubernetes cannot limit these verbs to a label or to names.
  - {apiGroups: [""], resources: [configmaps], verbs: [create, list, watch]}
  - {apiGroups: [""], resources: [pods], verbs: [list, watch]}
  - apiGroups: [""]
    resources: [configmaps]
    resourceNames: [{{ $name }}-config, {{ $name }}-failover, {{ $name }}-leader, {{ $name }}-sync]
    verbs: [get, patch]
  - apiGroups: [""]
    resources: [pods]
    resourceNames:
      {{- range until (int $values.replicas) }}
      - {{ $name }}-{{ . }}
      {{- end }}
    verbs: [patch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name }}
  labels:
    {{- include "hearth.roleLabels" $role | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}}
subjects:
  - {kind: ServiceAccount, name: {{ $name }}, namespace: {{ .Release.Namespace | quote }}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels:
    {{- include "hearth.roleLabels" $role | nindent 4 }}
spec:
  replicas: {{ $values.replicas }}
  serviceName: {{ $name }}
  # Any pod may have the latest commits, so none waits for another.
  podManagementPolicy: Parallel
  # DNS caches must have the address of a new pod before it can become the primary in an upgrade.
  minReadySeconds: 30
  selector:
    matchLabels:
      {{- include "hearth.roleSelector" $role | nindent 6 }}
  template:
    {{- include "hearth.pod" (set $role "pod" (include "hearth.postgresPod" $role)) | nindent 4 }}
  volumeClaimTemplates:
    - {{- include "hearth.claim" $values.volume | nindent 6 }}
{{- if and .Values.podDisruptionBudget.enabled (gt (int $values.replicas) 1) }}
---
{{ include "hearth.budget" $role }}
{{- end }}
{{- end }}

{{- define "hearth.postgresPod" -}}
{{- $name := include "hearth.roleName" . -}}
{{- $secret := include "hearth.postgresSecret" .root -}}
metadata:
  {{- $metadata := include "hearth.podMeta" . | fromYaml }}
  {{- merge $metadata (dict "labels" (include "hearth.patroniLabel" .root | fromYaml)) | toYaml | nindent 2 }}
spec:
  serviceAccountName: {{ $name }}
  automountServiceAccountToken: true
  {{- include "hearth.placement" . | nindent 2 }}
  securityContext:
    {{- include "hearth.nobody" .root | nindent 4 }}
  terminationGracePeriodSeconds: 90
  initContainers:
    - name: configure
      {{- include "hearth.image" . | nindent 6 }}
      command: [sh, /etc/hearth/template/configure.sh]
      env:
        - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
        - {name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
        - {name: POD_DOMAIN, value: {{ include "hearth.roleDomain" . }}}
      resources:
        requests: {cpu: 10m, memory: 16Mi}
      securityContext:
        {{- include "hearth.unprivileged" .root | nindent 8 }}
      volumeMounts:
        - {name: template, mountPath: /etc/hearth/template}
        - {name: config, mountPath: /etc/hearth/config}
        - {name: ca, mountPath: /etc/hearth/ca, readOnly: true}
  containers:
    - name: postgres
      {{- include "hearth.image" . | nindent 6 }}
      command: [sh, /etc/hearth/template/start.sh]
      env:
        - {name: PATH, value: "/usr/share/hearth/packs/postgres/root/usr/local/bin:/usr/local/bin:/usr/bin:/bin"}
        - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
        - {name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
        - {name: PGHOST, value: /tmp}
        - {name: PGPORT, value: "7632"}
        - {name: PGUSER, value: postgres}
        - {name: PATRONICTL_CONFIG_FILE, value: /etc/hearth/config/patroni.yaml}
        - {name: PATRONI_RESTAPI_USERNAME, value: patroni}
        {{- range $variable, $key := dict "HEARTH" "hearth" "PATRONI_REPLICATION" "replication" "PATRONI_REWIND" "rewind" "PATRONI_RESTAPI" "api" }}
        - {name: {{ $variable }}_PASSWORD, valueFrom: {secretKeyRef: {name: {{ $secret }}, key: {{ $key }}-password}}}
        {{- end }}
      ports:
        - {name: postgres, containerPort: 7632}
        - {name: patroni, containerPort: 7608}
      # On SIGTERM, Patroni stops a primary, waits for a standby to have all WAL, and releases the lease to it.
      # Writes pause meanwhile, and the checkpoint makes that short.
      lifecycle:
        preStop:
          exec: {command: [sh, -c, "timeout 30 psql --no-psqlrc --command CHECKPOINT || true"]}
      # A standby is ready when it streams and has caught up, so that upgrades and drains wait for that.
      readinessProbe:
        httpGet: {scheme: HTTPS, path: "/readiness?lag=64MB&mode=write", port: patroni}
        periodSeconds: 2
        timeoutSeconds: 2
      livenessProbe:
        httpGet: {scheme: HTTPS, path: /liveness, port: patroni}
        periodSeconds: 10
        timeoutSeconds: 5
      startupProbe:
        httpGet: {scheme: HTTPS, path: /liveness, port: patroni}
        periodSeconds: 2
        timeoutSeconds: 2
        failureThreshold: 150
      resources:
        {{- toYaml .values.resources | nindent 8 }}
      securityContext:
        {{- include "hearth.unprivileged" .root | nindent 8 }}
      volumeMounts:
        - {name: template, mountPath: /etc/hearth/template}
        # PostgreSQL's programs need a name for their user.
        - {name: template, mountPath: /etc/passwd, subPath: passwd}
        - {name: config, mountPath: /etc/hearth/config, readOnly: true}
        - {name: data, mountPath: /var/lib/hearth}
        - {name: tmp, mountPath: /tmp}
  volumes:
    {{- include "hearth.configVolumes" . | nindent 4 }}
    - name: tmp
      emptyDir: {medium: Memory, sizeLimit: 16Mi}
    - name: ca
      secret:
        secretName: {{ $secret }}
        defaultMode: 0440
        items: [{key: ca.pem, path: ca.pem}, {key: ca.key, path: ca.key}]
{{- end }}
