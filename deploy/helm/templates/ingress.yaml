{{- /* The Ingress and cert-manager's Certificate, both for `domain` and the names below it. */}}
{{- $role := dict "root" . "role" "gateway" }}
{{- $ingress := .Values.gateway.ingress }}
{{- $issuer := .Values.clientTls.issuerRef }}
{{- if and $issuer .Values.clientTls.secretName }}
{{- fail "clientTls has both secretName and issuerRef: remove one" }}
{{- end }}
{{- if or $ingress.enabled $issuer }}
{{- $host := regexReplaceAll "^https?://|:[0-9]+$" .Values.domain "" }}
{{- if not (regexMatch "^[a-z0-9.-]*[a-z][a-z0-9-]*$" $host) }}
{{- fail "gateway.ingress and clientTls.issuerRef need a host name: set domain, for example to https://hearth.example.com" }}
{{- end }}
{{- /* A wildcard stands for one label. */}}
{{- $hosts := list $host }}
{{- range list "*" (printf "*.execute-api.%s" .Values.region) (printf "*.lambda-url.%s" .Values.region) (printf "*.lambda-web.%s" .Values.region) "*.s3-website" }}
{{- $hosts = append $hosts (printf "%s.%s" . $host) }}
{{- end }}
{{- $hosts = concat $hosts $ingress.extraHosts | uniq }}
{{- $console := include "hearth.consoleHost" . }}
{{- if has $console $hosts }}
{{- fail "gateway.console.host is also a host of the API: the console needs its own" }}
{{- end }}
{{- /* Let's Encrypt rejects a certificate with a name that one of its wildcards covers. */}}
{{- $names := $hosts }}
{{- if $console }}
{{- if not (has (regexReplaceAll "^[^.]+" $console "*") $hosts) }}
{{- $names = append $names $console }}
{{- end }}
{{- $hosts = append $hosts $console }}
{{- end }}
{{- if $ingress.enabled }}
{{- $isTls := hasPrefix "https:" .Values.domain }}
{{- if and $isTls (not .Values.trustedProxies) }}
{{- fail "gateway.ingress with an https domain needs trustedProxies, the addresses of the ingress controller's pods: without it, policies that require TLS deny every request" }}
{{- end }}
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: {{ include "hearth.fullname" . | quote }}
  labels:
    {{- include "hearth.roleLabels" $role | nindent 4 }}
  {{- with $ingress.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  {{- with $ingress.className }}
  ingressClassName: {{ . | quote }}
  {{- end }}
  {{- if $isTls }}
  tls:
    - hosts: {{ toJson $hosts }}
      {{- with include "hearth.clientTlsSecret" . }}
      secretName: {{ . | quote }}
      {{- end }}
  {{- end }}
  rules:
    {{- range $hosts }}
    - host: {{ . | quote }}
      http:
        paths:
          - path: /
            pathType: Prefix
            backend:
              service:
                name: {{ include "hearth.fullname" $ | quote }}
                port: {name: {{ eq . $console | ternary "console" "http" }}}
    {{- end }}
{{- end }}
{{- if $issuer }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ include "hearth.fullname" . | quote }}
  labels:
    {{- include "hearth.roleLabels" $role | nindent 4 }}
spec:
  secretName: {{ include "hearth.clientTlsSecret" . | quote }}
  dnsNames: {{ toJson $names }}
  issuerRef: {{ toJson $issuer }}
{{- end }}
{{- end }}
