# What must pass before a change is merged. .ci/run has the steps, so that they run the same on any machine.
name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  ci:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    # scripts/setup installs Debian's packages. Sandboxes need namespaces and cgroups, and their overlay mounts need a /tmp
    # that is not itself an overlay.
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
      - run: .ci/run
      - uses: actions/upload-artifact@v4
        if: ${{ !cancelled() }}
        with:
          name: test-results
          path: target/test-results/
