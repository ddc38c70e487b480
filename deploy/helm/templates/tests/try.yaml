{{- /* `helm test`: lists buckets, tables and streams, creates a function, invokes it through the Service and deletes it.
     The pod has the release's own image, so the test needs no registry. */}}
{{- $gateway := dict "root" . "values" .Values.gateway }}
apiVersion: v1
kind: Pod
metadata:
  name: {{ include "hearth.fullname" . }}-test
  labels:
    {{- merge (include "hearth.helperLabels" (dict "root" . "role" "test") | fromYaml) (.Values.commonLabels | default dict) | toYaml | nindent 4 }}
  annotations:
    helm.sh/hook: test
    # The pod stays until the next test, so that its log can be read.
    helm.sh/hook-delete-policy: before-hook-creation
spec:
  restartPolicy: Never
  automountServiceAccountToken: false
  {{- include "hearth.placement" $gateway | nindent 2 }}
  securityContext:
    {{- include "hearth.nobody" . | nindent 4 }}
  containers:
    - name: try
      {{- include "hearth.image" $gateway | nindent 6 }}
      command: [hearth, try]
      args:
        - --gateway={{ include "hearth.fullname" . }}:{{ .Values.gateway.service.port }}
        # The clients' CA is created by the cluster, so the chart cannot give it to this pod.
        - --no-verify-ssl
        - --runtime={{ .Values.test.runtime }}
        {{- range $service, $server := .Values.externalStorage }}
        {{- if or $.Values.storage.enabled $server.url }}
        - --storage={{ $service }}
        {{- end }}
        {{- end }}
      env:
        - name: HEARTH_ACCESS_KEY_ID
          valueFrom: {secretKeyRef: {name: {{ include "hearth.secret" . | quote }}, key: access-key-id}}
        - name: HEARTH_SECRET_ACCESS_KEY
          valueFrom: {secretKeyRef: {name: {{ include "hearth.secret" . | quote }}, key: secret-access-key}}
      resources:
        requests: {cpu: 10m, memory: 32Mi}
      securityContext:
        {{- include "hearth.unprivileged" . | nindent 8 }}
