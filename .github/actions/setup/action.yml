name: Set up
description: Prepares a checkout in a Debian 12 container for make, and restores the caches of dependencies.

inputs:
  cargo-cache:
    description: The name of the cache of compiled dependencies, one for each cargo profile. Leave it out if the job does not compile Hearth.
    default: ""

runs:
  using: composite
  steps:
    # Python, Node.js, and some tools and runtimes come from conda-forge, for which Debian 12 has no client.
    - uses: mamba-org/setup-micromamba@v2
      with:
        init-shell: none
    # The scripts run git, and the checkout belongs to a user outside the container.
    - run: git config --global --add safe.directory "$GITHUB_WORKSPACE" && scripts/setup --packages
      shell: bash
    - uses: Swatinem/rust-cache@v2
      if: inputs.cargo-cache != ''
      with:
        shared-key: ${{ inputs.cargo-cache }}
        cache-bin: false
    - uses: actions/cache@v4
      with:
        path: |
          ~/.cache/pip
          ~/.cache/uv
          ~/.npm
          ~/.m2/repository
        key: downloads-${{ runner.arch }}-${{ github.job }}-${{ hashFiles('tests/*.txt', 'tests/support/tools.py', '**/package-lock.json') }}
        restore-keys: downloads-${{ runner.arch }}-
