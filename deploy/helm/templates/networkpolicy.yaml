{{- if .Values.networkPolicy.enabled }}
{{- $metrics := .Values.networkPolicy.metricsFrom }}
{{- $roles := dict "controller" (list 7400 7480) "worker" (list 9120 9121) "gateway" (list 9100 9101) }}
{{- if .Values.storage.enabled }}
{{- $_ := set $roles "storage" (list 7600 7680) }}
{{- end }}
{{- range $role, $ports := $roles }}
{{- $names := dict "root" $ "role" $role }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "hearth.roleName" $names }}
  labels:
    {{- include "hearth.roleLabels" $names | nindent 4 }}
spec:
  podSelector:
    matchLabels:
      {{- include "hearth.roleSelector" $names | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports:
        - {protocol: TCP, port: {{ index $ports 0 }}}
        {{- if and (eq $role "gateway") $.Values.gateway.console.enabled }}
        - {protocol: TCP, port: {{ $.Values.gateway.console.port }}}
        {{- end }}
      {{- if ne $role "gateway" }}
      from:
        - podSelector:
            matchLabels:
              {{- include "hearth.selector" $ | nindent 14 }}
      {{- else if $.Values.networkPolicy.gatewayFrom }}
      from:
        {{- toYaml $.Values.networkPolicy.gatewayFrom | nindent 8 }}
        # Hearth's own nodes: workers relay the calls of functions, and gateways those for WebSocket connections.
        - podSelector:
            matchLabels:
              {{- include "hearth.selector" $ | nindent 14 }}
        # `helm test`
        - podSelector:
            matchLabels:
              {{- include "hearth.helperLabels" (dict "root" $ "role" "test") | nindent 14 }}
      {{- end }}
    {{- if $metrics }}
    - ports:
        - {protocol: TCP, port: {{ index $ports 1 }}}
      from:
        {{- toYaml $metrics | nindent 8 }}
    {{- end }}
{{- end }}
{{- if include "hearth.hasPostgres" . }}
{{- $postgres := dict "root" . "role" "postgres" }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "hearth.roleName" $postgres }}
  labels:
    {{- include "hearth.roleLabels" $postgres | nindent 4 }}
spec:
  podSelector:
    matchLabels:
      {{- include "hearth.roleSelector" $postgres | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports: [{protocol: TCP, port: 7632}, {protocol: TCP, port: 7608}]
      from:
        - podSelector:
            matchLabels:
              {{- include "hearth.roleSelector" $postgres | nindent 14 }}
    - ports: [{protocol: TCP, port: 7632}]
      from:
        - podSelector:
            matchLabels:
              {{- include "hearth.roleSelector" (dict "root" . "role" "storage") | nindent 14 }}
    {{- with $metrics }}
    - ports: [{protocol: TCP, port: 7608}]
      from:
        {{- toYaml . | nindent 8 }}
    {{- end }}
{{- end }}
{{- end }}
