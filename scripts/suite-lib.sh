# shellcheck shell=bash
# The functions that the commands of tests/suites.toml call. scripts/suites.py sources this file after scripts/lib.sh, and sets:
#   HEARTH    the executable under test
#   RESULTS   the suite's folder, which gets a JUnit file from each test runner, and the file `skipped`
#   SCRATCH   a folder that is deleted after the suite
#   RUNTIMES_NEEDED  the runtimes of the suite's needs

# The tests mostly wait, so two more run at a time than there are cores. The clusters of an end-to-end test need up to 4 GB.
TEST_JOBS=${TEST_JOBS:-$(awk -v jobs=$((JOBS + 2)) '/^MemTotal:/ { fit = $2 < 12e6 ? 3 : int($2 / 4e6); print (fit < jobs ? fit : jobs) }' /proc/meminfo)}

# These exist only where the machine's own programs are missing or too old.
PATH=$PWD/target/tools/node-26/bin:$PWD/target/tools/java-25/bin:$PATH:$PWD/target/tools/go/bin
[ ! -d target/tools/java-25 ] || unset JAVA_HOME

skipped() { echo "$*" >>"$RESULTS/skipped"; }
junit_option() { echo "--junitxml=$(mktemp -u "$RESULTS/pytest-XXXX.xml")"; }
pytest() { run_python -m pytest -q "$(junit_option)" "$@"; }

# The gRPC example needs a newer Java than Debian 12 has.
has_new_java() { has javac && printf '%s\n' 'javac 25' "$(javac -version 2>&1 | grep '^javac')" | sort -V -C; }

# Installs SAM CLI, CDK, Terraform and the tests' npm packages.
# Without micromamba, Debian 12 can run neither CDK nor Terraform, and their tests are skipped.
install_deployment_tools() {
  if has micromamba; then
    has_new_node || run scripts/tool node-26 --install
    run scripts/tool terraform --install
    [ -n "${HEARTH_TERRAFORM_PROVIDER-}" ] || run scripts/tool terraform-provider-aws --install
  fi
  has npm || run scripts/setup --packages npm
  PYTHONPATH=tests run_python -m support.tools
}

# The packages are unpacked and not installed, because they would start containerd on this machine.
unpack_containerd() {
  local package
  [ ! -d target/tools/containerd ] || return 0
  (cd "$SCRATCH" && run apt-get -qq -o APT::Sandbox::User=root download containerd runc containernetworking-plugins busybox-static)
  for package in "$SCRATCH"/*.deb; do dpkg-deb --extract "$package" "$SCRATCH/containerd"; done
  mkdir -p target/tools
  mv "$SCRATCH/containerd" target/tools/
}

# Runs the Rust tests that the filterset $1 of cargo-nextest selects.
rust_tests() {
  local junit=target/nextest/default/junit.xml status=0
  # Cargo builds as the user. The tests run as root, because those of sandboxes fail without it.
  run scripts/tool cargo-nextest nextest list --locked --workspace --list-type binaries-only --message-format json >"$SCRATCH/binaries.json"
  cargo metadata --locked --format-version 1 --filter-platform "$(rustc -vV | sed -n 's/^host: //p')" >"$SCRATCH/cargo.json"
  scripts/as-root rm -f $junit
  run scripts/as-root scripts/tool cargo-nextest nextest run --binaries-metadata "$SCRATCH/binaries.json" \
    --cargo-metadata "$SCRATCH/cargo.json" --test-threads "$TEST_JOBS" --filterset "$1" || status=$?
  [ ! -f $junit ] || cp $junit "$RESULTS/nextest.xml"
  grep -rn --include='*.rs' --exclude-dir={target,node_modules,.venv} '^ *#\[ignore' . |
    sed -E 's/^..([^ ]*) *#.ignore( = "(.*)")?.$/\1 ignored: \3/' >>"$RESULTS/skipped" || true
  return $status
}

# e2e_tests MARKS PATH...: each process runs one file at a time. tests/e2e/conftest.py orders the files.
# A test that hangs prints the stacks of its threads after nine minutes, and fails after ten.
e2e_tests() {
  HEARTH_TEST_RUNTIMES="python3.11 provided.al2023 nodejs22.x" pytest --numprocesses "$TEST_JOBS" --dist loadfile --no-loadscope-reorder \
    -o faulthandler_timeout=540 --timeout 600 --ignore=tests/e2e/{extremes,brokers,sdks} -m "$@"
}

# Runs the seeds that once failed, two seeds twice (one with events, one without), and the first $1.
# Nothing in the simulation depends on real time, so it runs in the scheduler's idle class, on the CPU time that other tests leave.
simulate() {
  run chrt --idle 0 target/debug/hearth-sim known tests/sim/seeds.txt "$JOBS"
  run chrt --idle 0 target/debug/hearth-sim same 10 2 "$JOBS"
  run chrt --idle 0 target/debug/hearth-sim many 1 "$1" "$JOBS"
}

affected_tests() {
  local selection filter e2e needs_simulation
  selection=$(.venv/bin/python scripts/affected.py "${BASE:-$(git rev-parse --quiet --verify origin/main >/dev/null && echo origin/main || echo main)}")
  echo "$selection"
  eval "$selection"
  [[ $filter == *"all()"* ]] || skipped "Rust tests outside of: $filter"
  [ "${e2e[*]}" = tests/e2e ] || skipped "end-to-end tests outside of: ${e2e[*]}"

  rust_tests "$filter"
  e2e_tests "not slow" "${e2e[@]}"
  if [ -n "$needs_simulation" ]; then simulate 2; else skipped "simulation: no role and no library has changed"; fi
}

runtime_tests() {
  local runtimes
  runtimes=$(xargs -n1 <<<"$RUNTIMES_NEEDED" | grep -vx -e criu -e gvisor | xargs)
  # shellcheck disable=SC2086 # one word for each runtime
  run scripts/build-functions $runtimes
  # AWS's client for Go needs a newer compiler than that of Debian 12.
  if [[ $(go version 2>/dev/null) =~ go1\.(2[6-9]|[3-9][0-9]) ]]; then
    run scripts/build-functions go
    runtimes+=" go"
  else
    skipped "the function in Go needs go 1.26 or newer"
  fi
  HEARTH_TEST_RUNTIMES=$runtimes pytest tests/e2e/sandbox/test_{runtimes,start_caches,start_paths}.py tests/e2e/lambda/test_snapstart.py
}

upgrade_tests() {
  if [ -z "${HEARTH_OLD-}" ]; then
    # Each release commits its golden data. An archive with a suffix is from a development build.
    [ -z "$(find tests/e2e/cluster/golden -name '*.tar.xz' ! -name '*-*' ! -name "$VERSION.tar.xz")" ] ||
      unavailable "This suite needs HEARTH_OLD=file: the executable of the last release."
    skipped "mixed versions: there is no release before $VERSION, so the executable replaced itself"
  fi
  HEARTH_OLD=${HEARTH_OLD:-$HEARTH} pytest -s tests/e2e/cluster/test_upgrade.py tests/e2e/storage/test_mixed_releases.py
}

# Builds a part of the release into SCRATCH. The executable of a debug build loses its symbols, which would only be copied around.
package() {
  run strip -o "$SCRATCH/hearth" "$HEARTH"
  HEARTH=$SCRATCH/hearth PACKS=$RUNTIMES DIST_DIR=$SCRATCH run scripts/dist "$1"
}

# Runs tests of tests/install on machines that install the Debian package.
machine_tests() {
  package deb
  HEARTH_PACKAGE=$(echo "$SCRATCH"/*.deb) pytest -s "$@"
}

kubernetes_tests() {
  if [ -n "${HEARTH_OLD-}" ]; then
    mkdir "$SCRATCH/old"
    HEARTH=$HEARTH_OLD SCRATCH=$SCRATCH/old package image
    export OLD_IMAGE_FILE=$(echo "$SCRATCH"/old/*.oci.tar)
  fi
  package image
  run scripts/as-root tests/k8s/cluster "$SCRATCH"/*.oci.tar "${DEADLINE[@]}" .venv/bin/python -m pytest -q -s "$(junit_option)" tests/k8s
}

dist_tests() {
  if [ -z "${SIGNING_KEY-}" ]; then
    export SIGNING_KEY=$SCRATCH/signing-key.pem
    run openssl genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-256 -out "$SIGNING_KEY"
  fi
  run scripts/dist
  pytest tests/dist
}

cgroup_v2_tests() {
  local program
  program=$(run cargo test --locked --workspace --test sandbox --no-run 2>&1 | tee /dev/stderr | sed -n 's/^ *Executable .*(\(.*\))$/\1/p')
  run scripts/as-root scripts/v2/run "${V2_SECONDS:-1200}" scripts/v2/tests "$(realpath "$program")"
}
