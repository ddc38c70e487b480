{{- if .Values.serviceAccount.create }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ include "hearth.serviceAccount" . | quote }}
  labels:
    {{- include "hearth.labels" . | nindent 4 }}
  {{- with .Values.serviceAccount.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
# Hearth does not talk to Kubernetes.
automountServiceAccountToken: false
{{- end }}
