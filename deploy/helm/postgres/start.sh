#!/bin/sh
# The container: Patroni, which starts and stops PostgreSQL.
set -eu
# Kubernetes may give the group access to all files of a volume, and PostgreSQL rejects that.
[ ! -d /var/lib/hearth/postgres ] || chmod 700 /var/lib/hearth/postgres
# Some container runtimes allow 1,024 descriptors. If idle connections took them all, Patroni could not renew its lease.
# shellcheck disable=SC3045 # the image's sh is dash
ulimit -Sn 65536 2>/dev/null || ulimit -Sn "$(ulimit -Hn)"
# Patroni would wait forever for WAL that the primary has deleted.
while sleep 5; do
  PGPASSWORD=$PATRONI_REWIND_PASSWORD hearth database repair-standby --name "$POD_NAME" --address "$POD_IP" --port 7608 \
    --ca /etc/hearth/config/ca.pem --data-dir /var/lib/hearth/postgres --user rewinder || true
done &
exec with-watchdog /var/lib/hearth/postgres patroni "$PATRONICTL_CONFIG_FILE"
