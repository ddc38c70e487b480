# shellcheck shell=bash
# Functions that the scripts behind the make targets share. Source this file from the root of the repository.

[ "$(uname -s)" = Linux ] || { echo "Hearth needs Linux: open this folder in its dev container (.devcontainer)." >&2; exit 2; }

PROFILE=${PROFILE:-debug}
JOBS=${JOBS:-$(nproc)}
RUNTIMES=target/runtimes
MATPLOTLIB=matplotlib==3.11.2
RELEASE_PACKAGES=(--package hearth --package hearth-worker)

# Prints a command and runs it.
run() {
  echo "$*" >&2
  "$@"
}

fail() {
  echo "$*" >&2
  exit 2
}

# Exits because this machine lacks something that only the user can provide. `make test SUITE=release` reports that as not run, and fails.
UNAVAILABLE=77
unavailable() {
  echo "$*" >&2
  exit $UNAVAILABLE
}

has() { command -v "$1" >/dev/null; }
is_debian() { grep -qsx 'ID=debian' /etc/os-release; }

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

# Cargo unifies features across the selected packages, so another selection would build most dependencies again.
# All debug builds therefore select the whole workspace. Release builds leave out the simulation, which would distort measurements.
# shellcheck disable=SC2120 # the arguments are optional
build_debug() { run cargo build --locked --profile test --workspace --all-targets "$@"; }
build_release() { run cargo build --locked --release "${RELEASE_PACKAGES[@]}" --bins; }

# Prints cargo's flag for PROFILE.
profile_flag() { [ "$PROFILE" != release ] || echo --release; }

# Installs the tools, builds Hearth, and installs CRIU, gVisor and the two runtimes that nearly all tests use.
prepare() {
  [ -z "${is_prepared-}" ] || return 0
  is_prepared=yes
  is_debian || fail "The tests install packages of Debian 12: run them there, or in the dev container (.devcontainer)."
  check_machine 10 "target/$PROFILE"
  run scripts/setup
  if [ "$PROFILE" = release ]; then build_release; else build_debug; fi
  run scripts/as-root "target/$PROFILE/hearth" runtime install python3.11 provided.al2023 criu gvisor --runtimes-dir $RUNTIMES
}

# Installs these runtimes and the Debian packages that they need, and compiles their test functions.
# `go` stands for a Go function on provided.al2023.
install_runtimes() {
  local packages=() runtimes=() runtime
  has npm || packages+=(npm)
  [[ " $*" != *" dotnet"* ]] || packages+=(mono-mcs)
  [[ " $*" != *" java"* ]] || has mvn || packages+=(maven)
  [[ " $*" != *" java"* ]] || has javac || packages+=(default-jdk-headless)
  for runtime in "$@"; do
    [ "$runtime" = go ] || runtimes+=("$runtime")
  done
  run scripts/setup "${packages[@]}"
  run scripts/as-root "target/$PROFILE/hearth" runtime install "${runtimes[@]}" --runtimes-dir $RUNTIMES
  run scripts/build-functions "$@"
}

run_python() { run scripts/as-root env HEARTH_PROFILE="$PROFILE" .venv/bin/python "$@"; }
run_pytest() { run_python -m pytest -q --durations=20 --durations-min=8 "$@"; }
# Adds packages to .venv, and fails if one needs another version of a pinned client.
pip_install() { run .venv/bin/pip install -q --disable-pip-version-check --constraint tests/requirements.txt "$@"; }

# Builds an earlier commit in the worktree OLD_TREE, which is kept for the next time.
OLD=${OLD:-${BASE-}}
OLD_TREE=target/old
build_old() {
  local commit
  commit=$(git rev-parse --verify "$OLD^{commit}")
  git worktree prune
  [ -e $OLD_TREE/.git ] || run git worktree add --detach $OLD_TREE "$commit"
  run git -C $OLD_TREE checkout --quiet --detach "$commit"
  # shellcheck disable=SC2046 # the flag may be absent
  (cd $OLD_TREE && run cargo build --locked $(profile_flag) --package hearth)
}

# Builds the simulation in this cargo profile, and sets `simulator` to its executable.
# shellcheck disable=SC2034 # the caller uses it
build_simulator() {
  if [ "$1" = dev ]; then
    build_debug
    simulator=target/debug/hearth-sim
  else
    run cargo build --locked --profile "$1" --package hearth-sim
    simulator=target/$1/hearth-sim
  fi
}
