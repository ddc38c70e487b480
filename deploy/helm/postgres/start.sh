#!/bin/sh
# The container: Patroni, which starts and stops PostgreSQL.
set -eu
# Kubernetes may give the group access to all files of a volume, and PostgreSQL rejects that.
[ ! -d /var/lib/hearth/postgres ] || chmod 700 /var/lib/hearth/postgres
# Patroni would wait forever for WAL that the primary has deleted.
while sleep 5; do
  PGPASSWORD=$PATRONI_REWIND_PASSWORD hearth database repair-standby --name "$POD_NAME" --address "$POD_IP" --port 7608 \
    --ca /etc/hearth/config/ca.pem --data-dir /var/lib/hearth/postgres --user rewinder || true
done &
exec with-watchdog /var/lib/hearth/postgres patroni "$PATRONICTL_CONFIG_FILE"
