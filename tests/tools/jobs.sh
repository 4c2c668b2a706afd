# Timed jobs for `.ci/run`, `tests/full` and `tests/run`. The output of a background job goes to $logs/NAME.log.
# shellcheck shell=bash
: "${logs:?}"

declare -A background=()

# timed NAME COMMAND...: then prints its time, and the CPU time of its processes. $logs/times.log collects these lines.
timed() {
  local TIMEFORMAT="== $1: %0R s; CPU %0U s user, %0S s system =="
  mkdir -p "$logs"
  # The subshell keeps other jobs out of the CPU time. Only `time` writes to the pipe.
  { { set +e; time (set -e; "${@:2}" >&3 2>&4); } 2>&1 | tee -a "$logs/times.log"; } 3>&1 4>&2
}

# start NAME POLICY COMMAND...: with the policy `idle`, a job yields to any other process at once. `other` is the usual one.
start() {
  local name=$1 policy=$2
  mkdir -p "$logs"
  (
    chrt "--$policy" --pid 0 "$BASHPID" || true
    timed "$name" "${@:3}"
  ) >"$logs/$name.log" 2>&1 </dev/null &
  background[$name]=$!
}

# Waits for a job, prints its output and returns its status.
finish() {
  local status=0
  wait "${background[$1]}" || status=$?
  unset "background[$1]"
  cat "$logs/$1.log"
  return "$status"
}

stop_tree() {
  local children
  children=$(pgrep -P "$1" || true)
  kill "$1" 2>/dev/null || true
  for child in $children; do stop_tree "$child"; done
}

# A job named `setup` is left to finish, since apt must not be interrupted.
stop_background() {
  for name in "${!background[@]}"; do
    if [ "$name" = setup ]; then wait "${background[$name]}" || true; else stop_tree "${background[$name]}"; fi
  done
}
trap stop_background EXIT
