# Builds the archives for a tag such as v0.3.0, and attaches them to a draft release if all checks pass.
name: release

on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: read

env:
  RUSTUP_TOOLCHAIN: "1.95"

jobs:
  check:
    uses: ./.github/workflows/check.yml

  build:
    strategy:
      fail-fast: false
      matrix:
        include:
          # Debian 12 sets the oldest glibc that the archives run on, and has a mingw that links Rust's library.
          - { target: x86_64-unknown-linux-gnu, os: ubuntu-24.04, container: "rust:1.95-bookworm" }
          - { target: aarch64-unknown-linux-gnu, os: ubuntu-24.04, container: "rust:1.95-bookworm" }
          - { target: x86_64-pc-windows-gnu, os: ubuntu-24.04, container: "rust:1.95-bookworm" }
          - { target: aarch64-apple-darwin, os: macos-15 }
          - { target: x86_64-apple-darwin, os: macos-15 }
    runs-on: ${{ matrix.os }}
    container: ${{ matrix.container }}
    steps:
      - uses: actions/checkout@v7
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
      - name: Test what differs between platforms
        run: "cargo test --locked --lib -- system:: script::tests::portable"
      - run: examples/deploy/release.sh ${{ matrix.target }}
      - name: Start the archive's program
        run: tests/tools/cross ${{ matrix.target }} exec tests/tools/smoke target/dist/quorumor-*
      - uses: actions/upload-artifact@v7
        with:
          name: ${{ matrix.target }}
          path: target/dist/quorumor-*

  publish:
    # A target that fails costs only its own archive.
    if: ${{ !cancelled() && github.ref_type == 'tag' && needs.check.result == 'success' }}
    needs: [build, check]
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v8
        with:
          merge-multiple: true
      - run: sha256sum quorumor-* >SHA256SUMS
      - run: gh release create "$GITHUB_REF_NAME" --repo "$GITHUB_REPOSITORY" --draft --verify-tag --notes "See CHANGELOG.md." quorumor-* SHA256SUMS
        env:
          GH_TOKEN: ${{ github.token }}
