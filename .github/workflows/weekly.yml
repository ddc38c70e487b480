# The weekly tier of tests/suites.toml on one executable, long simulations and fuzzing, and the audit of dependencies, whose
# advisories change without a commit. The suite `extremes` needs a larger machine than these.
name: Weekly

on:
  schedule:
    - cron: "17 2 * * 6"
  workflow_dispatch:

permissions:
  contents: read

# The jobs have the same container as in ci.yml.
jobs:
  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    container:
      image: rust:1.100-bookworm
      options: --privileged --cgroupns=host --init
      volumes: [/tmp]
    steps:
      - run: apt-get update -qq && apt-get install -y -qq --no-install-recommends ca-certificates git make zstd
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: ./.github/actions/setup
        with:
          cargo-cache: dist
      - run: scripts/dist executable
      - uses: actions/upload-artifact@v4
        with:
          name: executable
          path: dist/hearth-linux-amd64

  suite:
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    strategy:
      fail-fast: false
      matrix:
        suite: [endurance, soak, kubernetes-drain, terraform, seaweedfs]
    container:
      image: rust:1.100-bookworm
      options: --privileged --cgroupns=host --init
      volumes: [/tmp]
    steps:
      - run: apt-get update -qq && apt-get install -y -qq --no-install-recommends ca-certificates git make zstd
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: ./.github/actions/setup
      - uses: actions/download-artifact@v4
        with:
          name: executable
      - run: install -D hearth-linux-amd64 target/dist/hearth
      - run: make test SUITE=${{ matrix.suite }} HEARTH=target/dist/hearth
      - uses: actions/upload-artifact@v4
        if: ${{ !cancelled() }}
        with:
          name: results-${{ matrix.suite }}
          path: target/test-results/

  sources:
    name: make ${{ matrix.arguments }}
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    strategy:
      fail-fast: false
      matrix:
        arguments:
          - test SUITE=v2
          - sim SEEDS=200
          - sim NAME=mutants
          - fuzz
          - fuzz NAME=parsers SECONDS=120
    container:
      image: rust:1.100-bookworm
      options: --privileged --cgroupns=host --init
      volumes: [/tmp]
    steps:
      - run: apt-get update -qq && apt-get install -y -qq --no-install-recommends ca-certificates git make zstd
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: ./.github/actions/setup
        with:
          cargo-cache: debug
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
