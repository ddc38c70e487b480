# shellcheck shell=bash disable=SC2034 # other scripts use the variables
# Functions that the scripts behind the make targets share. Source this file from the root of the repository.

[ "$(uname -s)" = Linux ] || { echo "Hearth needs Linux: open this folder in its dev container (.devcontainer)." >&2; exit 2; }

JOBS=${JOBS:-$(nproc)}
RUNTIMES=target/runtimes
MATPLOTLIB=matplotlib==3.11.2
VERSION=$(sed -n 's/^version = "\(.*\)"/\1/p' Cargo.toml)
# Runs the Python of .python-version, which Debian 12 does not package.
PYTHON=(scripts/tool "python$(<.python-version)")
# Incremental compilation makes a first build slower, and doubles its size. Export 1 if you build again and again.
export CARGO_INCREMENTAL=${CARGO_INCREMENTAL:-0}

# Prints a command and runs it.
run() {
  echo "$*" >&2
  "$@"
}

fail() {
  echo "$*" >&2
  exit 2
}

# Exits because this machine lacks something that only the user can provide. A tier of `make test` reports that as not run, and fails.
UNAVAILABLE=77
unavailable() {
  echo "$*" >&2
  exit $UNAVAILABLE
}

has() { command -v "$1" >/dev/null; }
is_debian() { grep -qsx 'ID=debian' /etc/os-release; }

# The console's build and the tests need a newer Node.js than Debian 12 has.
has_new_node() { has npm && printf '%s\n' v26 "$(node --version)" | sort -V -C; }

# Asks for sudo's password now, and keeps it valid until this script exits, so that scripts/as-root never asks after a long build.
authorize_sudo() {
  [ "$(id -u)" != 0 ] && [ -z "${is_sudo_authorized-}" ] || return 0
  has sudo || fail "Sandboxes need root. Install sudo, or run this as root."
  sudo -n true 2>/dev/null || sudo -v -p "Sandboxes need root. Password of %p for sudo: " || fail "This needs root or sudo."
  is_sudo_authorized=yes
  # The outer subshell detaches the loop, so that `wait` does not wait for it.
  (until timeout 50 tail --pid=$$ -f /dev/null; do sudo -n -v || break; done </dev/null >/dev/null 2>&1 &)
}

# check_machine GIB FOLDER: exits with one line if this machine cannot run sandboxes, or lacks GIB of disk for a first build in FOLDER.
check_machine() {
  local kernel cgroup=/sys/fs/cgroup free_gib
  kernel=$(uname -r)
  printf '5.12\n%s\n' "$kernel" | sort -V -C || fail "Sandboxes need Linux 5.12 or later, and this is $kernel."
  [[ $(uname -m) =~ ^(x86_64|aarch64)$ ]] || fail "Hearth needs an x86-64 or ARM64 machine, and this is $(uname -m)."
  awk '/^MemTotal:/ { exit $2 < 3500000 }' /proc/meminfo || fail "The build needs 4 GB of memory, and this machine has less."
  free_gib=$(df --output=avail --block-size=1G "$([ -e target ] && echo target/ || echo .)" | tail -n1)
  [ -d "$2" ] || [ "$free_gib" -ge "$1" ] || fail "The build needs at least $1 GiB of disk, and $((free_gib)) are free here."
  grep -qsv '^0$' /proc/sys/user/max_user_namespaces || fail "Sandboxes need user namespaces: set the sysctl user.max_user_namespaces."
  authorize_sudo
  scripts/as-root unshare --mount --net true 2>/dev/null || fail "Root cannot create namespaces here: a container must be privileged."
  if [ -e $cgroup/cgroup.controllers ]; then
    grep -qw memory $cgroup/cgroup.controllers || cgroup=""
  else
    cgroup+=/memory
  fi
  scripts/as-root test -w "$cgroup/cgroup.procs" ||
    fail "Sandboxes need the memory controller in a writable /sys/fs/cgroup: a container must be privileged, and WSL must be version 2."
}

# dispatch VARIABLE CHOICE: calls the function task_CHOICE of the script. VARIABLE is the argument of make that holds the choice.
# The choice --list prints all tasks, each with the `##` comment above its function.
dispatch() {
  if [ "$2" = --list ]; then
    awk '/^## / { text = substr($0, 4) } /^task_/ { sub(/^task_/, ""); sub(/\(.*/, ""); printf "  %-14s %s\n", $0, text }' "$script"
  elif declare -F "task_$2" >/dev/null; then
    "task_$2"
  else
    fail "Unknown $1=$2. Choose one of: $(compgen -A function task_ | sed 's/^task_//' | xargs)"
  fi
}
script=scripts/${0##*/}

# Cargo unifies features across the selected packages and their tests, so another selection would build most dependencies again.
# All debug builds therefore select the whole workspace and at least one test program.
# shellcheck disable=SC2120 # the arguments are optional
build_tests() { run cargo build --locked --profile test --workspace --all-targets "$@"; }

# build PROFILE: builds target/PROFILE/hearth.
build() {
  case $1 in
    debug) run cargo build --locked --profile test --workspace --bin hearth --test source_tree ;;
    # The C dependencies are compiled again whenever this time changes.
    *) SOURCE_DATE_EPOCH=0 run cargo build --locked --profile "$1" --package hearth --bin hearth ;;
  esac
}

check_test_machine() {
  is_debian || fail "The tests install packages of Debian 12: run them there, or in the dev container (.devcontainer)."
  check_machine 10 target/debug
}

# Installs these runtimes with the executable HEARTH, and the Debian packages that it needs for them.
install_runtimes() {
  local packages=()
  has npm || packages+=(npm)
  [[ " $*" != *" java"* ]] || has mvn || packages+=(maven)
  [[ " $*" != *" java"* ]] || has javac || packages+=(default-jdk-headless)
  run scripts/setup "${packages[@]}"
  run scripts/as-root "$HEARTH" runtime install "$@" --runtimes-dir $RUNTIMES
}

# Interrupts a command that hangs, as Ctrl-C would. The limit 0 means none.
DEADLINE=(timeout --foreground --signal=INT --kill-after=2m "${DEADLINE_MINUTES:-0}m")
run_python() { run scripts/as-root "${DEADLINE[@]}" .venv/bin/python "$@"; }
# Adds packages to .venv, and fails if one needs another version of a pinned client.
pip_install() { run .venv/bin/pip install -q --disable-pip-version-check --constraint tests/requirements.txt "$@"; }
