#!/bin/sh
# Without a standby, waiting commits can use up the primary's connections. The repair of a standby must still get one.
[ "$2" != primary ] ||
  psql --no-psqlrc --quiet --command 'SET synchronous_commit = local' --command 'GRANT pg_use_reserved_connections TO rewinder'
# Patroni reads the shared settings from its file only in a new cluster. This callback applies those of an upgrade.
exec patronictl edit-config --quiet --force --apply /etc/hearth/template/settings.yaml
