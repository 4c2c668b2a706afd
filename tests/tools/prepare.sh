# Prepares the machine for the tests that need root or other programs, and defines `run_tests`. Source `jobs.sh` first.
# shellcheck shell=bash

export PATH=$PATH:/usr/sbin:/sbin
# Cargo's flags for starting a test binary with privileges.
runner=()

keep_sudo() {
  while sudo -n true; do sleep 60; done
}

# Runs cargo. In the release profile, most test code is compiled with less optimisation.
cargo_for_tests() {
  if [[ " $* " == *" --release "* ]]; then
    local users_wrapper=${RUSTC_WRAPPER:-}
    USER_RUSTC_WRAPPER=$users_wrapper RUSTC_WRAPPER=$PWD/tests/tools/rustc cargo "$@"
  else
    cargo "$@"
  fi
}

# Runs `cargo test`, which by itself also succeeds if its filter matches nothing.
run_tests() {
  local output status=0
  output=$(mktemp)
  cargo_for_tests test --no-fail-fast "${runner[@]}" "$@" | tee "$output" || status=1
  if [ "$status" = 0 ] && ! grep -q '^test result: .* [1-9][0-9]* passed' "$output"; then
    echo "$0: no test ran for: $*" >&2
    status=1
  fi
  rm "$output"
  return "$status"
}

if [ "$(id -u)" != 0 ]; then
  echo "$0: using sudo to install missing Debian packages, and to start the test binaries that create"
  echo "network namespaces and mounts (chaos and operations). The build does not run as root."
  sudo true || {
    echo "$0: sudo failed. Run this as root, or run \`cargo test\`, which needs none." >&2
    exit 1
  }
  start sudo other keep_sudo
  runner=(--config "target.'cfg(all())'.runner = ['$PWD/tests/tools/runner']")
fi
tests/setup
