# The suites that are too slow for every change, and the audit of dependencies, whose advisories change without a commit.
# Not here: `extremes` and `kubernetes` need a larger machine, and `apps` a collection of applications.
name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  slow:
    name: make ${{ matrix.arguments }}
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    strategy:
      fail-fast: false
      matrix:
        arguments:
          - test SUITE=sim
          - test SUITE=slow
          - test SUITE=faults
          - test SUITE=install
          - test SUITE=v2-package
          - test SUITE=storage-role
          - test SUITE=postgres
          - test SUITE=soak
          - test SUITE=chaos
          - test SUITE=chaos-storage
          - test SUITE=runtimes
          - test SUITE=brokers
          - test SUITE=seaweedfs
          - test SUITE=sdks
          - test SUITE=stacks
          - test SUITE=dist
          - test SUITE=upgrade
          - sim SEEDS=200
          - sim NAME=mutants
          - fuzz
          - fuzz NAME=parsers SECONDS=120
    # The same container as in ci.yml.
    container:
      image: debian:12
      options: --privileged --cgroupns=host --init
      volumes: [/tmp]
    env:
      CARGO_INCREMENTAL: "0"
      CARGO_PROFILE_DEV_DEBUG: "false"
    steps:
      - run: apt-get update -qq && apt-get install -y -qq --no-install-recommends ca-certificates git make
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
          persist-credentials: false
      # The upgrade suite runs git, and the checkout belongs to a user outside the container.
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      # Some runtimes come from conda-forge, for which Debian 12 has no client.
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - run: make ${{ matrix.arguments }}

  audit:
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v2
      - run: rustup update stable
      - run: make audit
      - run: make docs
