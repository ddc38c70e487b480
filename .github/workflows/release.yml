# A tag vVERSION builds the executable on each architecture, tests that file, and publishes it with its packages. A manual run
# publishes nothing.
# The arm64 release has no Node.js runtime, because its recipe pins a build for x86-64 (docs/operate/releases.md).
name: Release

on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: read

jobs:
  build:
    name: build ${{ matrix.arch }}
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 300
    strategy:
      matrix:
        include:
          - {arch: amd64, runner: ubuntu-24.04, suite: release}
          - {arch: arm64, runner: ubuntu-24.04-arm, suite: dist}
    # The same container as in ci.yml. Its glibc is the oldest that the executable is sure to run with.
    container:
      image: rust:1.100-bookworm
      options: --privileged --cgroupns=host --init
      volumes: [/tmp]
    steps:
      - run: apt-get update -qq && apt-get install -y -qq --no-install-recommends ca-certificates git gh make zstd
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: ./.github/actions/setup
        with:
          cargo-cache: dist
      - name: The tag must name the version in Cargo.toml
        if: github.ref_type == 'tag'
        run: grep -Fx "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - name: Download the last release, for the suite upgrade
        if: matrix.suite == 'release'
        run: |
          last=$(gh release list --exclude-drafts --limit 1)
          if [ -n "$last" ]; then
            gh release download --pattern hearth-linux-amd64 --dir target/last
            chmod +x target/last/hearth-linux-amd64
            echo "HEARTH_OLD=$PWD/target/last/hearth-linux-amd64" >>"$GITHUB_ENV"
          fi
        env:
          GH_TOKEN: ${{ github.token }}
      - name: Build and test the release
        run: make test SUITE=${{ matrix.suite }} PROFILE=dist LEVEL=9
      - uses: actions/upload-artifact@v4
        if: ${{ !cancelled() }}
        with:
          name: results-${{ matrix.arch }}
          path: target/test-results/
      # The suite has signed with a key of its own, so that neither the build nor the tests see this one.
      - name: Sign the offline bundle
        if: github.ref_type == 'tag'
        run: |
          (umask 077 && printenv RELEASE_SIGNING_KEY >/dev/shm/key.pem)
          SIGNING_KEY=/dev/shm/key.pem scripts/dist bundle sums
          rm /dev/shm/key.pem
        env:
          RELEASE_SIGNING_KEY: ${{ secrets.RELEASE_SIGNING_KEY }}
      - uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.arch }}
          path: dist/
          compression-level: 0
          if-no-files-found: error

  publish:
    if: github.event_name == 'push'
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v4
      # Both builds have the chart and the install script. The check fails if they differ.
      - name: Merge the architectures
        run: |
          mkdir release
          cp amd64/* release/
          cp arm64/* release/
          sort -u amd64/SHA256SUMS arm64/SHA256SUMS >release/SHA256SUMS
          cd release && sha256sum --check --strict SHA256SUMS
      - name: Sign the checksums
        run: openssl dgst -sha256 -sign <(printenv RELEASE_SIGNING_KEY) -out release/SHA256SUMS.sig release/SHA256SUMS
        env:
          RELEASE_SIGNING_KEY: ${{ secrets.RELEASE_SIGNING_KEY }}
      - run: gh release create "$GITHUB_REF_NAME" release/* --verify-tag --title "Hearth ${GITHUB_REF_NAME#v}" --notes "See CHANGELOG.md."
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
