#!/usr/bin/env bash
# Builds release archives and their SHA256SUMS into target/dist.
#
#   examples/deploy/release.sh                          Linux x86-64, Linux aarch64 and Windows, on Debian or Ubuntu
#   examples/deploy/release.sh aarch64-apple-darwin     named targets; those of Apple need a Mac
set -euo pipefail
cd "$(dirname "$0")/../.."

[ $# -gt 0 ] || set -- x86_64-unknown-linux-gnu aarch64-unknown-linux-gnu x86_64-pc-windows-gnu
version=$(sed -n 's/^version = "\(.*\)"/\1/p' Cargo.toml | head -1)
host=$(rustc -vV | sed -n 's/^host: //p')
readonly dist=$PWD/target/dist
rm -rf "$dist"
mkdir -p "$dist"

for target in "$@"; do
  program=quorumor strip=strip built=target/$target/release
  if [ "$target" = "$host" ]; then
    built=target/release
    cargo build --release --locked
  else
    tests/tools/cross "$target" build --release --locked
    case $target in
      *-windows-gnu) program=quorumor.exe strip=x86_64-w64-mingw32-strip ;;
      *-linux-gnu) strip=${target%%-*}-linux-gnu-strip ;;
    esac
  fi
  name=quorumor-$version-$target
  mkdir "$dist/$name"
  "$strip" -o "$dist/$name/$program" "$built/$program"
  cp -R README.md CHANGELOG.md LICENSE-APACHE LICENSE-MIT docs "$dist/$name"
  mkdir "$dist/$name/examples"
  cp examples/gossip_node.py "$dist/$name/examples"
  case $target in
    *-windows-*) (cd "$dist" && python3 -m zipfile -c "$name.zip" "$name") ;;
    *) tar -czf "$dist/$name.tar.gz" -C "$dist" "$name" ;;
  esac
  rm -r "${dist:?}/$name"
done

cd "$dist"
shasum -a 256 quorumor-* | tee SHA256SUMS
