{{- /* The root credentials, the master key, the CAs and PostgreSQL's passwords are created once and must
     never be replaced: the data on the volumes depends on them. They are therefore not part of the release.
     - Helm writes the objects of a release again, and a rollback writes their old content.
     - `kubectl apply` and Argo CD render the chart without a cluster. `lookup` finds nothing there,
       so each rendering would have new random values.
     - Hooks do not help: Argo CD deletes and creates them again at each sync.
     A Job creates these Secrets instead. Its role can create Secrets, but not read or change them,
     so existing Secrets stay as they are in all of these cases. */}}
{{- $root := not .Values.credentials.existingSecret }}
{{- $ca := and .Values.tls.enabled (not .Values.tls.caSecretName) }}
{{- $postgres := include "hearth.hasPostgres" . }}
{{- if or $root $ca $postgres }}
{{- $name := printf "%s-secrets" (include "hearth.fullname" .) }}
{{- $spec := include "hearth.secretsPod" (dict "root" . "values" .Values.controller "name" $name "hasRoot" $root "hasCa" $ca) }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}
  labels:
    {{- include "hearth.labels" . | nindent 4 }}
automountServiceAccountToken: false
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}
  labels:
    {{- include "hearth.labels" . | nindent 4 }}
rules:
  - {apiGroups: [""], resources: [secrets], verbs: [create]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name }}
  labels:
    {{- include "hearth.labels" . | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}}
subjects:
  - {kind: ServiceAccount, name: {{ $name }}, namespace: {{ .Release.Namespace | quote }}}
---
apiVersion: batch/v1
kind: Job
metadata:
  # Kubernetes refuses changes of a Job. Another image therefore gets another Job.
  name: {{ $name }}-{{ $spec | sha256sum | trunc 8 }}
  labels:
    {{- include "hearth.labels" . | nindent 4 }}
  annotations:
    # The Job deletes itself. As a hook it is not created again by Argo CD for that reason.
    argocd.argoproj.io/hook: Sync
    argocd.argoproj.io/hook-delete-policy: BeforeHookCreation,HookSucceeded
spec:
  backoffLimit: 20
  # A later upgrade then runs the Job again, and it creates Secrets that were deleted.
  ttlSecondsAfterFinished: 3600
  template:
    {{- $spec | nindent 4 }}
{{- end }}
---
# `helm uninstall` prints the names of objects with the policy "keep". It would not mention the
# Secrets and volumes, which stay too, so the name of this object does.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "hearth.fullname" . }}-secrets-and-volumes-stay
  labels:
    {{- include "hearth.labels" . | nindent 4 }}
  annotations:
    helm.sh/resource-policy: keep
data:
  README: |
    `helm uninstall` leaves these objects. The next release of this name uses them again.
    {{- if $root }}
    - Secret {{ include "hearth.secret" . }}: root credentials, and the master key, which encrypts the data
    {{- end }}
    {{- if $ca }}
    - Secret {{ include "hearth.caSecret" . }}: the CA of the nodes' certificates
    {{- end }}
    {{- if $postgres }}
    - Secret {{ include "hearth.postgresSecret" . }}: the passwords and the CA of PostgreSQL
    - Patroni's ConfigMaps, which say which volumes of PostgreSQL have all commits
    {{- end }}
    - volumes of controllers{{ if $postgres }}, PostgreSQL{{ end }} and workers

    These commands delete them, and with them all functions, buckets, tables and streams:
    kubectl -n {{ .Release.Namespace }} delete persistentvolumeclaim -l {{ include "hearth.selector" . | replace "\"" "" | replace ": " "=" | replace "\n" "," }}
    {{- if $postgres }}
    kubectl -n {{ .Release.Namespace }} delete configmap -l {{ include "hearth.patroniLabel" . | replace ": " "=" }}
    {{- end }}
    kubectl -n {{ .Release.Namespace }} delete configmap/{{ include "hearth.fullname" . }}-secrets-and-volumes-stay
    {{- if $root }} secret/{{ include "hearth.secret" . }}{{ end }}
    {{- if $ca }} secret/{{ include "hearth.caSecret" . }}{{ end }}
    {{- if $postgres }} secret/{{ include "hearth.postgresSecret" . }}{{ end }}
