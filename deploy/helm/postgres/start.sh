#!/bin/sh
# The container: Patroni, which starts and stops PostgreSQL.
set -eu
# Kubernetes may give the group access to all files of a volume, and PostgreSQL rejects that.
[ ! -d /var/lib/hearth/postgres ] || chmod 700 /var/lib/hearth/postgres
sh /etc/hearth/template/repair.sh &
exec with-watchdog /var/lib/hearth/postgres patroni "$PATRONICTL_CONFIG_FILE"
