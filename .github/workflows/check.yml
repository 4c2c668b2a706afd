# Runs the gate, the full check and the check for advisories: every night, and before a release.
name: check

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_call:
  workflow_dispatch:

permissions:
  contents: read

jobs:
  tests:
    strategy:
      fail-fast: false
      matrix:
        command: [.ci/run, tests/full]
    runs-on: ubuntu-24.04
    # `tests/setup` installs Debian's packages, and the tests create namespaces and mounts.
    container:
      image: rust:1.95-bookworm
      options: --privileged --init
    steps:
      - uses: actions/checkout@v7
        with:
          # The upgrade and the API check build the latest release from the history.
          fetch-depth: 0
      - uses: actions/setup-node@v6
        with:
          node-version: 22
      - run: git config --global --add safe.directory "$PWD"
      - run: rustup component add clippy rustfmt
      - run: ${{ matrix.command }}

  advisories:
    runs-on: ubuntu-24.04
    container: rust:1.95-bookworm
    steps:
      - uses: actions/checkout@v7
      - run: cargo install cargo-deny --version 0.19.0 --locked
      - run: cargo deny check advisories
