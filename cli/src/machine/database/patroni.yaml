# `hearth database maintain` writes this file. Change PostgreSQL's parameters with `patronictl edit-config`.
scope: hearth
name: @NAME@
log:
  level: INFO
  deduplicate_heartbeat_logs: true
restapi:
  listen: "@HOST@:7701"
  connect_address: "@HOST@:7701"
  certfile: @CONFIG@/server.pem
  keyfile: @CONFIG@/server.pem
  cafile: @CONFIG@/ca.pem
  verify_client: required
  # Even an idle connection takes a thread. The firewall admits 32 from each of up to five machines.
  thread_pool_size: 160
  # Patroni accepts the certificate of every node, so changes also need a password.
  authentication: {password: "@PASSWORD@", username: hearth}
ctl:
  cacert: @CONFIG@/ca.pem
  certfile: @CONFIG@/server.pem
  keyfile: @CONFIG@/server.pem
etcd3:
  # One fixed member. Patroni's own list of members would be outdated for minutes, and include a learner.
  hosts: "@ETCD@"
  use_proxies: true
  protocol: https
  cacert: @CONFIG@/ca.pem
  cert: @CONFIG@/server.pem
  key: @CONFIG@/server.pem
bootstrap:
  dcs:
    ttl: 20
    loop_wait: 2
    retry_timeout: 8
    primary_start_timeout: 10
    member_slots_ttl: 10min
    # The quorum decides who has all commits. WAL that was not committed, as of an upload, must not prevent a failover.
    maximum_lag_on_failover: 1099511627776
    postgresql:
      use_pg_rewind: true
      remove_data_directory_on_rewind_failure: true
      parameters:
        max_connections: 500
        shared_buffers: 256MB
        max_slot_wal_keep_size: 2GB
        autovacuum_naptime: 5s
        wal_sender_timeout: 10s
        wal_receiver_timeout: 10s
        wal_retrieve_retry_interval: 1s
        log_checkpoints: "off"
  initdb: [data-checksums, {encoding: UTF8}, {locale: C}]
  post_bootstrap: >-
    @PACK@/bin/psql -v ON_ERROR_STOP=1 -c "CREATE ROLE hearth LOGIN" -c "CREATE DATABASE hearth OWNER hearth" -d
postgresql:
  listen: "@HOST@:7700"
  connect_address: "@HOST@:7700"
  data_dir: @DATA@/postgres
  bin_dir: @PACK@/bin
  pgpass: @DATA@/pgpass
  use_unix_socket: true
  use_unix_socket_repl: true
  basebackup: {checkpoint: fast}
  # There is no archive. This tells `hearth database maintain` which WAL segment a standby is waiting for.
  recovery_conf:
    restore_command: "case %f in *.history) ;; *) echo %f >@DATA@/requested-wal ;; esac; exit 1"
  authentication:
    superuser:
      username: postgres
      <<: &tls
        sslmode: verify-full
        sslrootcert: @CONFIG@/ca.pem
        sslcert: @CONFIG@/server.pem
        sslkey: @CONFIG@/server.pem
    replication:
      username: replicator
      <<: *tls
  parameters:
    unix_socket_directories: @DATA@
    # Otherwise a process that is sending to a lost standby stays for 15 minutes. It counts as a copy, and can block checkpoints.
    tcp_user_timeout: 30s
    # Otherwise all commits wait while a new WAL segment of 16 MB is filled with zeros, which an upload needs three times a second.
    wal_init_zero: "off"
    ssl: "on"
    ssl_ca_file: @CONFIG@/ca.pem
    ssl_cert_file: @CONFIG@/server.pem
    ssl_key_file: @CONFIG@/server.pem
  pg_hba:
    - local all postgres peer map=local
    - local replication replicator peer map=local
    - hostssl hearth hearth all cert map=nodes
    - hostssl all postgres all cert map=nodes
    - hostssl replication replicator all cert map=nodes
  pg_ident:
    - local @USER@ postgres
    - local @USER@ replicator
    - nodes "/^storage @IDS@$" hearth
    - nodes "/^database @IDS@$" postgres
    - nodes "/^database @IDS@$" replicator
# The pack's `with-watchdog` provides this device.
watchdog: {mode: required, driver: testing, device: /proc/self/fd/9}
