{{/* Completes the pod template of a role with the values that all roles have, from (dict "root" $ "role" .. "values" .. "pod" YAML). */}}
{{- define "hearth.pod" -}}
{{- $pod := fromYaml .pod -}}
{{- with $pod.Error }}{{ fail . }}{{ end -}}
{{- $values := merge (deepCopy .values) (dict "securityContext" dict) -}}
{{- $spec := $pod.spec -}}
{{- $main := first $spec.containers -}}
{{- $_ := merge $pod.metadata.labels ($values.podLabels | default dict) (.root.Values.commonLabels | default dict) -}}
{{- $affinity := include "hearth.apart" . | fromYaml -}}
{{- range $kind, $rules := $values.affinity }}{{ $_ := set $affinity $kind $rules }}{{ end -}}
{{- $_ := set $spec "affinity" $affinity -}}
{{- $own := dict "matchLabels" (include "hearth.roleSelector" . | fromYaml) -}}
{{- range $values.topologySpreadConstraints }}{{ $_ := set . "labelSelector" (.labelSelector | default $own) }}{{ end -}}
{{- range list (list $spec "topologySpreadConstraints" "topologySpreadConstraints") (list $spec "volumes" "extraVolumes") (list $main "volumeMounts" "extraVolumeMounts") (list $main "env" "extraEnv") (list $main "envFrom" "extraEnvFrom") -}}
{{- $object := index . 0 }}{{ $field := index . 1 -}}
{{- with get $values (index . 2) }}{{ $_ := set $object $field (concat (get $object $field | default list) .) }}{{ end -}}
{{- end -}}
{{- if has .role (list "controller" "storage" "gateway") -}}
{{- $wait := merge (include "hearth.waitForRestore" . | fromYaml) (pick $main "env" "envFrom" "resources" "securityContext" | deepCopy) -}}
{{- $_ := set $wait "volumeMounts" (concat $main.volumeMounts $wait.volumeMounts) -}}
{{- $_ := set $spec "initContainers" (append $spec.initContainers $wait) -}}
{{- $restore := dict "name" (printf "%s-restore" (include "hearth.fullname" .root)) "optional" true -}}
{{- $_ := set $spec "volumes" (append $spec.volumes (dict "name" "restore" "configMap" $restore)) -}}
{{- end -}}
{{- with $values.podSecurityContext }}{{ $_ := set $spec "securityContext" (mergeOverwrite ($spec.securityContext | default dict) .) }}{{ end -}}
{{- if eq .role "worker" -}}
{{- range $spec.initContainers }}{{ $_ := set . "securityContext" (omit (.securityContext | default dict) "runAsNonRoot" "runAsUser" "runAsGroup") }}{{ end -}}
{{- end -}}
{{- range concat $spec.initContainers $spec.containers }}{{ $_ := set . "securityContext" (mergeOverwrite (.securityContext | default dict) (deepCopy $values.securityContext)) }}{{ end -}}
{{- toYaml $pod -}}
{{- end -}}

{{/* The init container in which restore.sh works. It has the node's files and variables, and waits while the role is a key of that script's ConfigMap. */}}
{{- define "hearth.waitForRestore" -}}
name: wait-for-restore
{{ include "hearth.image" . }}
command: [sh, -c, "trap 'exit 1' TERM; while [ -e /etc/hearth/restore/{{ .role }} ]; do sleep 1; done"]
volumeMounts:
  - {name: restore, mountPath: /etc/hearth/restore, readOnly: true}
{{- end -}}

{{/* The rollout of a Deployment, from the values of its role. There may be no node for one more pod, also because of the
   anti-affinity of the old pods, which the values do not show. So one of several pods may stop first, as in a drain. */}}
{{- define "hearth.strategy" -}}
strategy:
  rollingUpdate: {maxSurge: 1, maxUnavailable: {{ ternary 1 0 (or (gt (int .replicas) 1) (eq .antiAffinity "hard")) }}}
{{- end -}}

{{/* What pods of all roles have alike, from (dict "root" $ "role" .. "values" ..). */}}
{{- define "hearth.podSpec" -}}
serviceAccountName: {{ include "hearth.serviceAccount" .root | quote }}
automountServiceAccountToken: false
{{ include "hearth.placement" . }}
{{- end -}}

{{/* Placement of a pod, from (dict "root" $ "values" ..) with the values of a role. The Job and the
     test have it too: without a role's tolerations they might find no node. */}}
{{- define "hearth.placement" -}}
enableServiceLinks: false
{{- with .root.Values.imagePullSecrets }}
imagePullSecrets:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .values.nodeSelector }}
nodeSelector:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- with (.values.affinity).nodeAffinity }}
affinity: {nodeAffinity: {{ toJson . }}}
{{- end }}
{{- with .values.tolerations }}
tolerations:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .values.priorityClassName }}
priorityClassName: {{ . | quote }}
{{- end }}
{{- end -}}

{{/* The pod that creates the Secrets (secrets.yaml). "values" are the controller's. */}}
{{- define "hearth.secretsPod" -}}
metadata:
  labels:
    {{- merge (include "hearth.helperLabels" (dict "root" .root "role" "secrets") | fromYaml) (.root.Values.commonLabels | default dict) | toYaml | nindent 4 }}
spec:
  serviceAccountName: {{ .name }}
  automountServiceAccountToken: true
  restartPolicy: OnFailure
  {{- include "hearth.placement" . | nindent 2 }}
  securityContext:
    {{- include "hearth.nobody" .root | nindent 4 }}
  containers:
    - name: secrets
      {{- include "hearth.image" . | nindent 6 }}
      command: [hearth, kubernetes-secrets, --cluster-id, {{ include "hearth.clusterId" .root | quote }}]
      args:
        {{- if .hasRoot }}
        - --root={{ include "hearth.secret" .root }}
        {{- end }}
        {{- if .hasCa }}
        - --ca={{ include "hearth.caSecret" .root }}
        {{- end }}
        {{- if include "hearth.hasPostgres" .root }}
        - --postgres={{ include "hearth.postgresSecret" .root }}
        {{- end }}
      resources:
        requests: {cpu: 10m, memory: 32Mi}
      securityContext:
        {{- include "hearth.unprivileged" .root | nindent 8 }}
{{- end -}}

{{/* Apart from each other, from (dict "root" $ "role" .. "values" ..). */}}
{{- define "hearth.apart" -}}
{{- if eq .values.antiAffinity "hard" -}}
podAntiAffinity:
  requiredDuringSchedulingIgnoredDuringExecution:
    - topologyKey: kubernetes.io/hostname
      labelSelector:
        matchLabels:
          {{- include "hearth.roleSelector" . | nindent 10 }}
{{- else -}}
podAntiAffinity:
  preferredDuringSchedulingIgnoredDuringExecution:
    - weight: 100
      podAffinityTerm:
        topologyKey: kubernetes.io/hostname
        labelSelector:
          matchLabels:
            {{- include "hearth.roleSelector" . | nindent 12 }}
{{- end -}}
{{- end -}}

{{/* Nothing here names the chart's version: a new one alone restarts no pod. */}}
{{- define "hearth.podMeta" -}}
labels:
  {{- include "hearth.roleSelector" . | nindent 2 }}
annotations:
  kubectl.kubernetes.io/default-container: {{ .role }}
  checksum/config: {{ (.config | fromYaml).stringData | toJson | sha256sum }}
  {{- with .values.podAnnotations }}
  {{- toYaml . | nindent 2 }}
  {{- end }}
{{- end -}}

{{/* Writes the role's TOML file; "base" is the node id of pod 0 of a StatefulSet, and "ids", if there are any, are those of all pods.
     "keys" has the Secret with the key of each external server, and "password" is the Secret of the chart's PostgreSQL. */}}
{{- define "hearth.configure" -}}
name: configure
{{ include "hearth.image" . }}
command: [sh, /etc/hearth/template/configure.sh, /etc/hearth/template/{{ .role }}.toml, /etc/hearth/config/{{ .role }}.toml]
env:
  - name: POD_NAME
    valueFrom: {fieldRef: {fieldPath: metadata.name}}
  - name: POD_IP
    valueFrom: {fieldRef: {fieldPath: status.podIP}}
  {{- if .base }}
  - name: NODE_ID_BASE
    value: {{ .base | quote }}
  {{- else }}
  - name: POD_UID
    valueFrom: {fieldRef: {fieldPath: metadata.uid}}
  {{- end }}
  {{- with .ids }}
  - name: NODE_IDS
    value: {{ join " " . | quote }}
  {{- end }}
  {{- with .password }}
  - name: PASSWORD
    valueFrom: {secretKeyRef: {name: {{ . }}, key: hearth-password}}
  {{- end }}
  {{- range $service, $secret := .keys }}
  - name: {{ $service }}_access_key_id
    valueFrom: {secretKeyRef: {name: {{ $secret | quote }}, key: access-key-id}}
  - name: {{ $service }}_secret_access_key
    valueFrom: {secretKeyRef: {name: {{ $secret | quote }}, key: secret-access-key}}
  {{- end }}
resources:
  requests: {cpu: 10m, memory: 16Mi}
securityContext:
  {{- include "hearth.unprivileged" .root | nindent 2 }}
volumeMounts:
  - {name: template, mountPath: /etc/hearth/template}
  - {name: config, mountPath: /etc/hearth/config}
  {{- if eq .role "controller" }}
  - {name: data, mountPath: /var/lib/hearth, readOnly: true}
  {{- end }}
{{- end -}}

{{- define "hearth.configVolumes" -}}
- name: template
  secret:
    secretName: {{ include "hearth.roleName" . }}
- name: config
  emptyDir: {medium: Memory, sizeLimit: 1Mi}
{{- end -}}

{{- define "hearth.unprivileged" -}}
{{- toYaml .Values.securityContext -}}
{{- end -}}

{{/* For pods whose processes need nothing of root's. */}}
{{- define "hearth.nobody" -}}
{{- toYaml .Values.podSecurityContext -}}
{{- end -}}

{{- define "hearth.container" -}}
name: {{ .role }}
{{ include "hearth.image" . }}
command: [hearth, {{ .role }}, --config, /etc/hearth/config/{{ .role }}.toml]
readinessProbe:
  httpGet: {path: /readyz, port: admin}
  periodSeconds: 2
  timeoutSeconds: 2
livenessProbe:
  httpGet: {path: /healthz, port: admin}
  periodSeconds: 10
  timeoutSeconds: 5
  failureThreshold: 6
{{- /* Taking up a long log or many leftovers may come before the admin port. */}}
startupProbe:
  httpGet: {path: /healthz, port: admin}
  periodSeconds: 2
  timeoutSeconds: 2
  failureThreshold: 150
{{- end -}}

{{/* The claim of a role's pods, from its `volume`. */}}
{{- define "hearth.claim" -}}
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: data
spec:
  accessModes: [ReadWriteOnce]
  {{- with .storageClassName }}
  storageClassName: {{ . | quote }}
  {{- end }}
  resources:
    requests:
      storage: {{ .size }}
{{- end -}}

{{/* The variables with the root credentials. */}}
{{- define "hearth.credentials" -}}
- name: HEARTH_ACCESS_KEY_ID
  valueFrom: {secretKeyRef: {name: {{ include "hearth.secret" . | quote }}, key: access-key-id}}
- name: HEARTH_SECRET_ACCESS_KEY
  valueFrom: {secretKeyRef: {name: {{ include "hearth.secret" . | quote }}, key: secret-access-key}}
{{- end -}}

{{/* The variables with the master key, and with the key service that may have encrypted it. */}}
{{- define "hearth.masterKey" -}}
- name: HEARTH_MASTER_KEY
  valueFrom: {secretKeyRef: {name: {{ include "hearth.secret" . | quote }}, key: master-key}}
{{- range list "kms-url" "kms-region" "kms-access-key-id" "kms-secret-access-key" }}
- name: HEARTH_{{ . | upper | replace "-" "_" }}
  valueFrom: {secretKeyRef: {name: {{ include "hearth.secret" $ | quote }}, key: {{ . }}, optional: true}}
{{- end }}
{{- end -}}

{{- define "hearth.headless" -}}
apiVersion: v1
kind: Service
metadata:
  name: {{ include "hearth.roleName" . }}
  labels:
    {{- include "hearth.roleLabels" . | nindent 4 }}
spec:
  clusterIP: None
  # Nodes find each other before they are ready: that is what makes them so.
  publishNotReadyAddresses: true
  selector:
    {{- include "hearth.roleSelector" . | nindent 4 }}
  ports:
    - {name: {{ .portName }}, port: {{ .port }}, targetPort: {{ .portName }}}
{{- end -}}

{{- define "hearth.budget" -}}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "hearth.roleName" . }}
  labels:
    {{- include "hearth.roleLabels" . | nindent 4 }}
spec:
  {{- /* A percentage is rounded up: one of up to four workers, and two of up to eight. */}}
  maxUnavailable: {{ .values.maxUnavailable | default 1 | toJson }}
  {{- /* Pods that are not ready must not keep a node from being drained, unless they have data to lose. */}}
  {{- if and (not (has .role (list "controller" "postgres"))) (semverCompare ">=1.27-0" .root.Capabilities.KubeVersion.Version) }}
  unhealthyPodEvictionPolicy: AlwaysAllow
  {{- end }}
  selector:
    matchLabels:
      {{- include "hearth.roleSelector" . | nindent 6 }}
{{- end -}}
