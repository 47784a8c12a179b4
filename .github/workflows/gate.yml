# What must pass before anything lands. actionlint checks this file, but it has never run on GitHub.
name: gate

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:

permissions:
  contents: read

concurrency:
  group: gate-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  gate:
    runs-on: ubuntu-24.04
    timeout-minutes: 150
    container:
      image: rust:1.100-bookworm
      # The fault tests make network namespaces and mount small disks. The nodes that they kill need an init process.
      options: --privileged --init
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version-file: tests/sdk/go/go.mod
          cache: false
      - uses: actions/setup-node@v7
        with:
          node-version: 26
      - uses: actions/setup-java@v5
        with:
          distribution: temurin
          java-version: 25
      # The builds of setup-python need a newer C library than the container has.
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
          environment-name: gate
          create-args: python=3.14
      - run: echo "$MAMBA_ROOT_PREFIX/envs/gate/bin" >>"$GITHUB_PATH"
      - run: rustup component add clippy rustfmt
      - run: git config --global --add safe.directory "$PWD"
      # RocksDB, the compiled libraries and the tools. A checkout has new file times, so our own crates compile again.
      - uses: actions/cache@v6
        with:
          path: |
            ~/.cache/callboard
            /usr/local/cargo/registry
          key: gate-${{ runner.arch }}-${{ hashFiles('Cargo.lock', 'Cargo.toml', '.ci/*', '.github/workflows/gate.yml') }}
          restore-keys: gate-${{ runner.arch }}-
      - run: make ci

  # What a developer does on a Mac. macOS is untested, so only the type check can stop a change until the rest has passed once.
  macos:
    runs-on: macos-15
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - run: rustup toolchain install 1.100 --profile minimal && rustup default 1.100
      - uses: actions/cache@v6
        with:
          path: |
            ~/.cache/callboard
            ~/.cargo/registry
          key: macos-${{ runner.arch }}-${{ hashFiles('Cargo.lock', 'Cargo.toml', '.cargo/config.toml') }}
          restore-keys: macos-${{ runner.arch }}-
      - run: cargo check --locked -p callboard-sys
      - run: make demo KEEP=0
        continue-on-error: true
      - run: make test
        continue-on-error: true
      - name: Test a new project
        continue-on-error: true
        working-directory: ${{ runner.temp }}
        run: |
          export PATH="$HOME/.cache/callboard/target/debug:$PATH"
          callboard new shop --language js
          cd shop
          npm install
          callboard test -- npm test
