{{/* Not empty if the chart runs PostgreSQL itself. */}}
{{- define "hearth.hasPostgres" -}}
{{- if and .Values.storage.enabled (not .Values.postgres.existingSecret) (not .Values.postgres.url) }}true{{ end -}}
{{- end -}}

{{/* The Secret with the passwords and the CA of that PostgreSQL. */}}
{{- define "hearth.postgresSecret" -}}
{{ include "hearth.fullname" . }}-postgres-keys
{{- end -}}

{{/* The label by which Patroni finds its pods and ConfigMaps. They must not have the release's label: Argo CD would delete them. */}}
{{- define "hearth.patroniLabel" -}}
patroni-cluster: {{ include "hearth.fullname" . }}-postgres
{{- end -}}

{{/* The URL for storage nodes. It has all members, so that a failover does not wait for a Service. configure.sh fills in the password. */}}
{{- define "hearth.postgresUrl" -}}
{{- $role := dict "root" . "role" "postgres" -}}
{{- $hosts := list -}}
{{- range until (int .Values.postgres.replicas) -}}
{{- $hosts = append $hosts (printf "%s-%d.%s:7632" (include "hearth.roleName" $role) . (include "hearth.roleDomain" $role)) -}}
{{- end -}}
postgresql://hearth:@PASSWORD@@{{ join "," $hosts }}/hearth?sslmode=verify-full&sslrootcert=/etc/hearth/postgres-ca/ca.pem
{{- end -}}

{{/* The size of PostgreSQL's volume in MiB. */}}
{{- define "hearth.postgresMib" -}}
{{- include "hearth.mib" .Values.postgres.volume.size -}}
{{- end -}}

{{/* A quantity of bytes in MiB. */}}
{{- define "hearth.mib" -}}
{{- $size := ternary . (int64 . | toString) (kindIs "string" .) -}}
{{- $units := dict "" 1 "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 "P" 1e15 "Ki" 1024 "Mi" 1048576 "Gi" 1073741824 "Ti" 1099511627776 "Pi" 1125899906842624 -}}
{{- divf (mulf (regexFind "^[0-9.]+" $size) (get $units (regexFind "[A-Za-z]*$" $size))) 1048576 | int64 -}}
{{- end -}}

{{/* The settings that all members share. */}}
{{- define "hearth.patroniSettings" -}}
{{- $mib := include "hearth.postgresMib" . | int64 -}}
# The shortest lease that Patroni allows.
ttl: 20
loop_wait: 2
retry_timeout: 8
primary_start_timeout: 20
# Without the Kubernetes API, the primary continues as long as it reaches all members.
failsafe_mode: true
synchronous_mode: quorum
synchronous_mode_strict: {{ gt (int .Values.postgres.replicas) 1 }}
# The quorum decides who has all commits. WAL that was not committed, as of an upload, must not prevent a failover.
maximum_lag_on_failover: 1099511627776
postgresql:
  use_pg_rewind: true
  remove_data_directory_on_rewind_failure: true
  remove_data_directory_on_diverged_timelines: true
  parameters:
    # Twice the connections of the storage nodes, because those of a lost node remain for some seconds.
    max_connections: {{ max 300 (mul 2 .Values.storage.replicas (dig "postgres" "connections" 24 (.Values.storage.options | default dict))) }}
    max_wal_size: {{ min 1024 (div $mib 10) }}MB
    max_slot_wal_keep_size: {{ div $mib 10 }}MB
{{- end -}}

{{/* Patroni's file. Passwords come from the environment. */}}
{{- define "hearth.patroni" -}}
{{- $parameters := dict
      "unix_socket_directories" "/tmp"
      "ssl" "on"
      "ssl_cert_file" "/etc/hearth/config/server.pem"
      "ssl_key_file" "/etc/hearth/config/server.key"
      "password_encryption" "scram-sha-256"
      "reserved_connections" "5"
      "autovacuum_naptime" "5s"
      "wal_init_zero" "off"
      "tcp_keepalives_idle" "2"
      "tcp_keepalives_interval" "2"
      "tcp_user_timeout" "6s"
      "wal_sender_timeout" "10s"
      "wal_receiver_timeout" "10s"
      "wal_retrieve_retry_interval" "1s"
      "log_checkpoints" "off" -}}
scope: {{ include "hearth.fullname" . }}-postgres
name: "@POD_NAME@"
log:
  deduplicate_heartbeat_logs: true
kubernetes:
  namespace: {{ .Release.Namespace | quote }}
  scope_label: patroni-cluster
  labels: {app.kubernetes.io/component: postgres}
restapi:
  listen: "{{ .Values.listenHost }}:7608"
  connect_address: "@HOST@:7608"
  certfile: /etc/hearth/config/server.pem
  keyfile: /etc/hearth/config/server.key
ctl:
  cacert: /etc/hearth/config/ca.pem
# start.sh provides this device.
watchdog: {mode: required, driver: testing, device: /proc/self/fd/9}
bootstrap:
  initdb: [{encoding: UTF8}, {locale: C}, data-checksums]
  post_bootstrap: sh /etc/hearth/template/create-database.sh
  dcs:
    {{- include "hearth.patroniSettings" . | nindent 4 }}
postgresql:
  listen: "{{ .Values.listenHost }}:7632"
  connect_address: "@HOST@:7632"
  data_dir: /var/lib/hearth/postgres
  pgpass: /tmp/pgpass
  use_unix_socket: true
  use_unix_socket_repl: true
  basebackup: {checkpoint: fast}
  # There is no archive. This tells the repair in start.sh which WAL segment a standby is waiting for.
  recovery_conf:
    restore_command: "case %f in *.history) ;; *) echo %f >/var/lib/hearth/requested-wal ;; esac; exit 1"
  authentication:
    superuser: {username: postgres}
    replication: {username: replicator, sslmode: verify-full, sslrootcert: /etc/hearth/config/ca.pem}
    rewind: {username: rewinder, sslmode: verify-full, sslrootcert: /etc/hearth/config/ca.pem}
  callbacks:
    on_start: sh /etc/hearth/template/apply-settings.sh
    on_role_change: sh /etc/hearth/template/apply-settings.sh
  # The superuser has no password, and connects only inside the pod.
  pg_hba:
    - local all all trust
    - local replication all trust
    - hostssl hearth hearth all scram-sha-256
    - hostssl replication replicator all scram-sha-256
    - hostssl postgres replicator,rewinder all scram-sha-256
  parameters:
    {{- mergeOverwrite $parameters (.Values.postgres.parameters | default dict) | toYaml | nindent 4 }}
{{- end -}}
