{{/* Names and labels. Names are cut so that "<fullname>-controller-<revision hash>" fits a label. */}}
{{- define "hearth.name" -}}
{{- .Values.nameOverride | default .Chart.Name | trunc 40 | trimSuffix "-" -}}
{{- end -}}

{{- define "hearth.fullname" -}}
{{- $name := .Values.fullnameOverride -}}
{{- if not $name -}}
{{- $base := .Values.nameOverride | default .Chart.Name -}}
{{- $name = ternary .Release.Name (printf "%s-%s" .Release.Name $base) (contains $base .Release.Name) -}}
{{- end -}}
{{- if gt (len $name) 40 -}}
{{- $name = printf "%s-%s" ($name | trunc 31) ($name | sha256sum | trunc 8) -}}
{{- end -}}
{{- $name -}}
{{- end -}}

{{/* Part of the name of cgroups on the host, "<cluster id>-<node id>", which has at most 64 characters. */}}
{{- define "hearth.clusterId" -}}
{{- $id := .Values.clusterId | default (printf "%s-%s" .Release.Namespace (include "hearth.fullname" .)) -}}
{{- if gt (len $id) 56 -}}
{{- $id = printf "%s-%s" ($id | trunc 47) ($id | sha256sum | trunc 8) -}}
{{- end -}}
{{- $id -}}
{{- end -}}

{{- define "hearth.serviceAccount" -}}
{{- if .Values.serviceAccount.create -}}
{{- .Values.serviceAccount.name | default (include "hearth.fullname" .) -}}
{{- else -}}
{{- .Values.serviceAccount.name | default "default" -}}
{{- end -}}
{{- end -}}

{{- define "hearth.secret" -}}
{{- .Values.credentials.existingSecret | default (printf "%s-root" (include "hearth.fullname" .)) -}}
{{- end -}}

{{/* The image of a role's containers, from (dict "root" $ "values" ..): what the role says of it goes before what holds for all. */}}
{{- define "hearth.image" -}}
{{- $all := .root.Values.image -}}
{{- $own := .values.image | default dict -}}
image: {{ $own.repository | default $all.repository }}:{{ $own.tag | default $all.tag | default .root.Chart.AppVersion }}
imagePullPolicy: {{ $own.pullPolicy | default $all.pullPolicy }}
{{- end -}}

{{- define "hearth.selector" -}}
app.kubernetes.io/name: {{ include "hearth.name" . | quote }}
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end -}}

{{- define "hearth.labels" -}}
{{ include "hearth.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version }}
{{- with .Values.commonLabels }}
{{ toYaml . }}
{{- end }}
{{- end -}}

{{/* Of (dict "root" $ "role" "worker"). */}}
{{- define "hearth.roleSelector" -}}
{{ include "hearth.selector" .root }}
app.kubernetes.io/component: {{ .role }}
{{- end -}}

{{- define "hearth.roleLabels" -}}
{{ include "hearth.labels" .root }}
app.kubernetes.io/component: {{ .role }}
{{- end -}}

{{- define "hearth.roleName" -}}
{{ include "hearth.fullname" .root }}-{{ .role }}
{{- end -}}

{{/* Labels of pods that are no nodes, from (dict "root" $ "role" "test").
     The selectors of nodes do not match them. */}}
{{- define "hearth.helperLabels" -}}
app.kubernetes.io/part-of: {{ include "hearth.fullname" .root | quote }}
app.kubernetes.io/component: {{ .role }}
{{- end -}}

{{/* DNS domain of a role's pods. */}}
{{- define "hearth.roleDomain" -}}
{{ include "hearth.roleName" . }}.{{ .root.Release.Namespace }}.svc.{{ .root.Values.clusterDomain }}
{{- end -}}

{{- define "hearth.controllerHost" -}}
{{- $role := dict "root" .root "role" "controller" -}}
{{ include "hearth.roleName" $role }}-{{ .ordinal }}.{{ include "hearth.roleDomain" $role }}:7400
{{- end -}}

{{/* The Service of the storage nodes. */}}
{{- define "hearth.storageHost" -}}
{{ include "hearth.roleDomain" (dict "root" . "role" "storage") }}:7600
{{- end -}}

{{/* What `hearth` commands in the pod of a controller know of the release, as JSON. */}}
{{- define "hearth.release" -}}
{{- $cluster := dict "cluster_id" (include "hearth.clusterId" .) "region" .Values.region "controllers" (include "hearth.controllers" . | fromJsonArray) "gateways" list -}}
{{- if .Values.storage.enabled }}{{ $_ := set $cluster "storage" (include "hearth.storageHost" .) }}{{ end -}}
{{- $release := dict "namespace" .Release.Namespace "name" (include "hearth.fullname" .) "has_tls" .Values.tls.enabled "cluster" $cluster -}}
{{- if include "hearth.hasPostgres" . }}{{ $_ := set $release "postgres_replicas" (int .Values.postgres.replicas) }}{{ end -}}
{{- toJson $release -}}
{{- end -}}

{{/* The cluster's URL. A Service that only pods reach is used through `kubectl port-forward`, as the notes say. */}}
{{- define "hearth.url" -}}
{{- .Values.domain | default (ternary (printf "%s://127.0.0.1:9100" (ternary "http" "https" .Values.plainHttp)) "" (eq .Values.gateway.service.type "ClusterIP")) -}}
{{- end -}}

{{/* The Secret with the certificate for clients, if there is one. */}}
{{- define "hearth.clientTlsSecret" -}}
{{- if .Values.clientTls.issuerRef -}}
{{ include "hearth.fullname" . }}-client-tls
{{- else -}}
{{ .Values.clientTls.secretName }}
{{- end -}}
{{- end -}}

{{- /* The console's host name at the Ingress, or nothing. */}}
{{- define "hearth.consoleHost" -}}
{{- if and .Values.gateway.console.enabled .Values.gateway.ingress.enabled -}}
{{- .Values.gateway.console.host | default (printf "console.%s" (regexReplaceAll "^https?://|:[0-9]+$" .Values.domain "")) -}}
{{- end -}}
{{- end }}
