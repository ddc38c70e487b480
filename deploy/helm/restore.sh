#!/usr/bin/env bash
# Restores a backup into a release of this chart. It needs only kubectl, and changes no object of the release.
#
# Controllers, storage nodes and gateways wait in their init container wait-for-restore while their role is a key of the ConfigMap
# NAME-restore. The script works in those containers. After an interruption the pods keep waiting, and the script can be run again.
set -euo pipefail

usage() {
  cat >&2 <<'END'
Usage: restore.sh [OPTIONS] BACKUP

Replaces all data of a Hearth release with a backup. The old data on volumes and in the database is moved aside.
Code and objects on S3 servers that the backup does not use are deleted later.
The Secret NAME-root must have the master key of the cluster that the backup is from.

  BACKUP               a file, or s3://BUCKET/KEY. AWS_ENDPOINT_URL, AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY give
                       the pods access to the bucket
  -n, --namespace NS   default: hearth
  --name NAME          the name of the release's Service. Default: hearth
  --keep-storage       leave the buckets, tables and streams in the database as they are
  --yes                do not ask
END
  exit 2
}

fail() {
  echo "restore.sh: $*" >&2
  exit 1
}

namespace=hearth name=hearth backup="" keeps_storage="" is_confirmed=""
while [ $# -gt 0 ]; do
  case $1 in
    -n | --namespace) namespace=${2:?$1 needs a value} && shift ;;
    --name) name=${2:?$1 needs a value} && shift ;;
    --keep-storage) keeps_storage=yes ;;
    --yes) is_confirmed=yes ;;
    -*) usage ;;
    *) [ -z "$backup" ] && backup=$1 || usage ;;
  esac
  shift
done
[ -n "$backup" ] || usage
case $backup in
  # The newest backup of a prefix could be that of the new, empty release.
  s3://*/*[!/]) ;;
  s3://*) fail "name one backup, as s3://BUCKET/KEY" ;;
  *) [ -f "$backup" ] && [ -r "$backup" ] || fail "$backup is not a file that you can read" ;;
esac

kube() { kubectl --namespace "$namespace" "$@"; }
say() { printf '\n== %s\n' "$*"; }
label() { kube get "statefulset/$name-controller" -o "jsonpath=app.kubernetes.io/$1={.metadata.labels.app\.kubernetes\.io/$1}"; }
of_roles() { echo "$selector,app.kubernetes.io/component in ($1)"; }
set_key() { kube patch "$state" --type=merge --patch "{\"data\": {\"$1\": $2}}" >/dev/null; }

# restart ROLE,...
restart() {
  kube delete pod --selector "$(of_roles "$1")" --grace-period=30 --timeout=3m >/dev/null ||
    fail "some pods do not stop. If their node is lost, delete that Node"
}

# in_pod POD: runs the script on standard input in a pod's container.
in_pod() { kube exec -i "$1" -c "$container" -- sh -eu; }

# await POD ROLE: waits until a pod waits for the restore.
await() {
  local deadline=$((SECONDS + 600))
  until in_pod "$1" <<<"test -e /etc/hearth/restore/$2" 2>/dev/null; do
    [ $SECONDS -lt $deadline ] || fail "$1 does not start: see kubectl -n $namespace describe pod $1"
    sleep 1
  done
}

# upload POD
upload() {
  [[ $backup == s3://* ]] || kube exec -i "$1" -c "$container" -- sh -c "umask 077; cat >$copy" <"$backup"
}

# with_backup POD ROLE WORD...: runs `hearth WORD... BACKUP`. The keys go through standard input, which the audit log does not record.
with_backup() {
  local source=$copy variable
  {
    if [[ $backup == s3://* ]]; then
      source=$backup
      # With postgres.caSecretName, a storage pod trusts only the database's CA.
      # shellcheck disable=SC2016 # the pod's shell expands it
      echo 'export SSL_CERT_DIR="${SSL_CERT_DIR-/etc/ssl/certs}"'
      for variable in AWS_ENDPOINT_URL AWS_REGION AWS_ACCESS_KEY_ID AWS_SECRET_ACCESS_KEY AWS_SESSION_TOKEN; do
        [ -z "${!variable-}" ] || printf 'export %s=%q\n' $variable "${!variable}"
      done
    fi
    printf '%q ' hearth "${@:3}" "$source" --config "/etc/hearth/config/$2.toml"
  } | in_pod "$1"
}

# option POD KEY: prints an option of a controller.
option() { in_pod "$1" <<<"sed -n 's/^$2 = //p' /etc/hearth/config/controller.toml" | tr -d '"'; }

# hold ROLE...: makes the next pods of these roles wait.
hold() {
  local role
  [ -n "$has_state" ] || kube create configmap "$name-restore" >/dev/null
  has_state=yes
  for role in "$@"; do set_key "$role" '""'; done
}

on_exit() {
  [ $? != 0 ] || return 0
  if [ -n "$old" ]; then
    echo "restore.sh: the restore is incomplete, and pods are waiting for it. Remove the cause, and run this again." >&2
    return
  fi
  in_pod "$first" <<<"rm -f $copy" || true
  [ -z "$has_state" ] || kube delete "$state" "pod/$first" --wait=false >/dev/null
  echo "restore.sh: nothing was changed." >&2
}

check_backup() {
  say "Checking the backup in $first"
  container=controller
  if ! kube wait --for=condition=Ready "pod/$first" --timeout=0 >/dev/null 2>&1; then
    container=wait-for-restore
    hold controller
    kube delete "pod/$first" --ignore-not-found --timeout=3m >/dev/null
    await "$first" controller
  fi
  upload "$first"
  contents=$(with_backup "$first" controller restore --dry-run)
  echo "$contents"
  [ -n "$keeps_storage" ] || grep -q 'tables and streams$' <<<"$contents" || fail "the backup has no buckets, tables and streams: use --keep-storage"
  [ -n "$keeps_storage$has_postgres" ] ||
    echo "If your database has data, the cluster stays stopped until you rename its schema hearth, and run this again."
  [ -z "$is_confirmed" ] || return 0
  context=$(kubectl config current-context)
  read -rp "Replace the data of $name in the namespace $namespace of $context with this backup? [y/N] " answer || true
  [ "${answer-}" = y ] || fail "the restore is cancelled; --yes skips the question"
}

# If an earlier run has moved the old data aside, the present data is that run's, and is deleted. The same holds for the controllers.
restore_storage() {
  say "Restoring the buckets, tables and streams"
  pod=$(kube get pod --selector "$(of_roles storage)" -o 'jsonpath={.items[0].metadata.name}')
  await "$pod" storage
  upload "$pod"
  set_key storage-progress '"begun"'
  advice="Your database must have no data: run ALTER SCHEMA hearth RENAME TO lost_$(date -u +%Y%m%d_%H%M%S) there"
  if [ -n "$has_postgres" ]; then
    advice="The old data is in the schema $old"
    primary=$(kube get pod --selector "patroni-cluster=$name-postgres,role=primary" -o name)
    kube exec -i "${primary:?PostgreSQL has no primary}" -- psql --quiet --set ON_ERROR_STOP=1 hearth <<END
SELECT CASE WHEN to_regnamespace('$old') IS NULL THEN 'ALTER SCHEMA hearth RENAME TO $old' ELSE 'DROP SCHEMA hearth CASCADE' END
  WHERE to_regnamespace('hearth') IS NOT NULL \gexec
END
  fi
  with_backup "$pod" storage storage restore >/dev/null || fail "the storage is not restored. $advice"
}

restore_controllers() {
  say "Restoring the controllers"
  local others=() ordinal id address
  for ((ordinal = 0; ordinal < replicas; ordinal++)); do
    pod=$name-controller-$ordinal
    await "$pod" controller
    directory=$(option "$pod" data_dir) && id=$(option "$pod" node_id) && address=$(option "$pod" advertise) || fail "$pod does not respond"
    [ $ordinal = 0 ] || others+=("$id $address")
    in_pod "$pod" <<END
[ $ordinal = 0 ] || touch /var/lib/hearth/joins-cluster
if [ -e /var/lib/hearth/$old ]; then rm -rf "$directory"; elif [ -e "$directory" ]; then mv "$directory" /var/lib/hearth/$old; fi
sync
END
  done
  with_backup "$first" controller restore >/dev/null
  in_pod "$first" <<<"rm -f $copy"
  # The pods write their options again before they may start, because the emptied controllers must not form a cluster.
  restart controller
  set_key controller null
  restart controller
  kube wait --for=create "pod/$first" --timeout=1m >/dev/null
  kube wait --for=condition=Ready "pod/$first" --timeout=30m >/dev/null
  for other in ${others[@]+"${others[@]}"}; do
    # shellcheck disable=SC2086 # an id and an address
    kube exec "$first" -- hearth controllers add $other >/dev/null
  done
}

first=$name-controller-0 state=configmap/$name-restore copy=/var/lib/hearth/restore.tar
replicas=$(kube get "statefulset/$name-controller" -o 'jsonpath={.spec.replicas}')
# The other charts of a release have the same instance.
selector=$(label instance),$(label name)
has_storage=$(kube get "deployment/$name-storage" --ignore-not-found -o name)
has_postgres=$(kube get "statefulset/$name-postgres" --ignore-not-found -o name)
has_state=$(kube get "$state" --ignore-not-found -o name)
# The name of the old data. It is set from the moment at which the cluster is stopped.
old=$(kube get "$state" --ignore-not-found -o 'jsonpath={.data.old}')
storage_progress=$(kube get "$state" --ignore-not-found -o 'jsonpath={.data.storage-progress}')
[ -z "$keeps_storage" ] || [ -z "$storage_progress" ] ||
  fail "an earlier run has begun to replace the storage. Run this without --keep-storage. Or give the old schema the name hearth again," \
    "and run first: kubectl -n $namespace patch $state -p '{\"data\": {\"storage-progress\": null}}'"
[ -n "$has_storage" ] || keeps_storage=yes

trap on_exit EXIT
trap 'exit 130' INT TERM
check_backup

say "Stopping the cluster"
container=wait-for-restore old=${old:-lost_$(date -u +%Y%m%d_%H%M%S)}
hold gateway controller storage
set_key old "\"$old\""
restart gateway
restart controller,storage
[ -n "$keeps_storage" ] || restore_storage
restore_controllers

say "Starting the other nodes"
set_key storage null
restart storage,worker
[ -z "$has_storage" ] || kube rollout status "deployment/$name-storage" --timeout=15m >/dev/null
kube delete "$state" >/dev/null
trap - EXIT
restart gateway
kube rollout status statefulset,deployment --selector "$selector" --timeout=15m >/dev/null
echo "The backup is restored. When the cluster works, delete /var/lib/hearth/$old in each controller's pod."
[ -n "$keeps_storage" ] || [ -z "$has_postgres" ] || echo "In the database, DROP SCHEMA $old CASCADE frees the space of the old storage."
