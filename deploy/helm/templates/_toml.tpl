{{/* Options as TOML, from (dict "path" "" "table" $map). Helm's toToml would write every number of the values as a float, which
     integer options refuse. Scalars come first: after a table's header they would belong to that table. */}}
{{- define "hearth.toml" -}}
{{- $path := .path -}}
{{- range $key, $value := .table }}
{{- if not (kindIs "map" $value) }}
{{ include "hearth.tomlKey" $key }} = {{ include "hearth.tomlValue" $value }}
{{- end }}
{{- end }}
{{- range $key, $value := .table }}
{{- if kindIs "map" $value }}
{{- $inner := printf "%s%s" (ternary "" (printf "%s." $path) (eq $path "")) (include "hearth.tomlKey" $key) }}

[{{ $inner }}]
{{- include "hearth.toml" (dict "path" $inner "table" $value) }}
{{- end }}
{{- end }}
{{- end -}}

{{- define "hearth.tomlKey" -}}
{{- if regexMatch "^[A-Za-z0-9_-]+$" . }}{{ . }}{{ else }}{{ . | toRawJson }}{{ end -}}
{{- end -}}

{{- define "hearth.tomlValue" -}}
{{- if kindIs "string" . -}}
{{- . | toRawJson -}}
{{- else if kindIs "float64" . -}}
{{- if eq . (floor .) }}{{ int64 . }}{{ else }}{{ . }}{{ end -}}
{{- else if kindIs "slice" . -}}
[{{ range $i, $item := . }}{{ if $i }}, {{ end }}{{ include "hearth.tomlValue" $item }}{{ end }}]
{{- else if kindIs "invalid" . -}}
{{- fail "an option is null: leave it out instead" -}}
{{- else -}}
{{- . -}}
{{- end -}}
{{- end -}}

{{/* Milliseconds of a duration as options have it ("1m"). */}}
{{- define "hearth.milliseconds" -}}
{{- $unit := get (dict "ms" 1 "s" 1000 "m" 60000 "h" 3600000 "d" 86400000) (regexFind "[a-z]+$" .) -}}
{{- mul (regexFind "^[0-9]+" .) $unit -}}
{{- end -}}

{{/* Logs and traces, the same for every role. */}}
{{- define "hearth.telemetry" -}}
{{- $telemetry := dict "log_format" "json" "log_filter" .Values.telemetry.logFilter -}}
{{- with .Values.telemetry.otlpEndpoint }}{{ $_ := set $telemetry "otlp_endpoint" . }}{{ end -}}
{{- $telemetry | toJson -}}
{{- end -}}

{{- define "hearth.controllers" -}}
{{- $root := . -}}
{{- $hosts := list -}}
{{- range $ordinal := until (int .Values.controller.replicas) -}}
{{- $hosts = append $hosts (include "hearth.controllerHost" (dict "root" $root "ordinal" $ordinal)) -}}
{{- end -}}
{{- $hosts | toJson -}}
{{- end -}}

{{/* The file of a role, from (dict "root" $ "role" .. "head" .. "options" ..): its TOML file as a template, and what
     completes it in the pod. `head` has the lines that differ from pod to pod. A Secret, as options may be secrets. */}}
{{- define "hearth.config" -}}
apiVersion: v1
kind: Secret
metadata:
  name: {{ include "hearth.roleName" . }}
  labels:
    {{- include "hearth.roleLabels" . | nindent 4 }}
type: Opaque
stringData:
  configure.sh: |
    # configure.sh TEMPLATE TARGET: fills in what differs from pod to pod.
    set -eu
    id="" later="" peers=""
    {{- if .base }}
    ordinal="${POD_NAME##*-}"
    first=$((NODE_ID_BASE + ordinal))
    [ -z "${NODE_IDS:-}" ] || id=$(echo "$NODE_IDS" | cut -d " " -f "$((ordinal + 1))")
    {{- else }}
    # The pods of a Deployment have no ordinals. The first 32 bits of a UID are random.
    first=$((1000 + 0x${POD_UID%%-*}))
    {{- end }}
    case $POD_IP in *:*) POD_IP="[$POD_IP]" ;; esac
    # A controller that takes the place of one of the first is added to their cluster: it begins without peers and data.
    # So does one that restore.sh has emptied.
    [ "${id:=$first}" = "$first" ] || later="-$id"
    [ -z "$later" ] && [ ! -e /var/lib/hearth/joins-cluster ] || peers='/^\[peers\]$/,/^$/{/ = /d;}'
    sed -e "s/@NODE_ID@/$id/" -e "s/@POD_NAME@/$POD_NAME/" -e "s/@POD_IP@/$POD_IP/" -e "s/@LATER@/$later/" -e "$peers" "$1" > "$2"
    {{- if eq .role "worker" }}
    # Functions have no IPv6. Some clusters give a host name; the worker does not start if that has no address.
    case $KUBERNETES_SERVICE_HOST in
      *:*) api=0.0.0.0 ;;
      *[a-z]*) api=$(getent ahostsv4 "$KUBERNETES_SERVICE_HOST" | sed 's/ .*//; q') ;;
      *) api=$KUBERNETES_SERVICE_HOST ;;
    esac
    sed -i "s/@KUBERNETES_API@/$api/" "$2"
    {{- end }}
    {{- if .password }}
    sed -i "s/@PASSWORD@/$PASSWORD/" "$2"
    {{- end }}
    {{- range $service, $_ := .keys }}
    for option in access_key_id secret_access_key; do
      printf '%s = "%s"\n' $option "$(printenv {{ $service }}_$option | tr -d '\r\n' | sed 's/[\\"]/\\&/g')" > "$2.line"
      sed -i "/^\[\(endpoints\.\)\?{{ $service }}\]$/r $2.line" "$2"
      rm "$2.line"
    done
    {{- end }}
  certify.sh: |
    # certify.sh ROLE CA_DIR TARGET_DIR TOML_FILE: the pod's certificate, in the name that its TOML file gives it.
    set -eu
    exec hearth ca issue --ca "$2" --cluster-id "$CLUSTER_ID" --role "$1" --id "$(sed -n 's/^node_id = //p' "$4")" --out "$3"
  {{ .role }}.toml: |
    {{- .head | nindent 4 }}
    {{- include "hearth.toml" (dict "path" "" "table" .options) | trim | nindent 4 }}
{{- end -}}
