#!/bin/sh
# Builds target/debian/quorumor_*.deb. Needs `cargo install cargo-deb`.
set -eu
cd "$(dirname "$0")/../../.."
cargo build --release --locked
target/release/quorumor man target/assets/man
for shell in bash zsh fish; do
  target/release/quorumor completions "$shell" >"target/assets/$shell"
done
cargo deb --no-build "$@"
