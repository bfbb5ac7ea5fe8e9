#!/usr/bin/env bash
# Everything that CI runs, in the order in which mistakes are found soonest. Ends with one line for each step, and counts the skipped tests.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

tools/need.sh test
export RUSTC_WORKSPACE_WRAPPER=$PWD/tools/test-rustc.sh RUSTDOCFLAGS="-D warnings" HIGHWATER=${CARGO_TARGET_DIR:-target}/debug/highwater
# A test's broker does not live long enough to repay Java's second compiler.
export HW_KAFKA_JAVA_OPTS=${HW_KAFKA_JAVA_OPTS:--XX:+UseSerialGC -XX:TieredStopAtLevel=1}
# Debian's psql on PATH is a Perl script that takes longer to find this one than most statements take.
for folder in /usr/lib/postgresql/*/bin; do [ ! -x "$folder/psql" ] || PATH=$folder:$PATH; done

log=$(mktemp) side_log=$(mktemp)
trap 'rm -f "$log" "$side_log"' EXIT
closing=()
step() {
  local start=$SECONDS
  printf '\n== %s\n' "$*"
  "$@" 2>&1 | tee "$log" || { repeat_failures; printf '\nfailed: %s\n' "$*" >&2; exit 1; }
  closing+=("ok  $* ($((SECONDS - start)) s)")
}

# The test programs that only compute run beside those that mostly wait for servers and processes. They yield to these, whose tests have time limits.
all_tests() {
  local computing=(suite sim fuzz growth) side status=0
  nice -n 5 tools/cargo-test.sh --locked --no-fail-fast "${computing[@]/#/--test=}" >"$side_log" 2>&1 &
  side=$!
  HIGHWATER_TESTS_EXCEPT=${computing[*]} tools/cargo-test.sh --locked --no-fail-fast || status=1
  wait "$side" || status=1
  cat "$side_log"
  return $status
}

# Logs are often cut to their end, so what the failed tests of a step printed comes once more.
repeat_failures() { sed -n '/^---- .* stdout ----$/,/^failures:$/p' "$log" | cut -c1-1000 | tail -n 80; }

step cargo fmt --all --check
step tools/manifests.sh schemas
step cargo build --locked --all-targets
step all_tests
# what the runners of `cargo test` said last
mapfile -t results < <(grep -E '^ +(Running|Doc-tests)|^test result:' "$log" | sed 's/ (.*//' | grep -B1 --no-group-separator '^test result:')
mapfile -t skipped < <(grep -E '^--  [0-9]+ skipped' "$log")
if python3 -c 'import ensurepip' 2>/dev/null; then
  step tools/foreign/check.sh
  step benches/everyday/check.sh
  step python/check.sh
else
  skipped+=("--  tools/foreign/check.sh, benches/everyday/check.sh and python/check.sh skipped, need Python: apt-get install -y python3-venv")
fi
step tools/demo.sh
if command -v java >/dev/null && command -v mvn >/dev/null; then
  step tools/demo.sh --kafka
else
  skipped+=("--  tools/demo.sh --kafka skipped, needs Kafka: apt-get install -y openjdk-17-jre-headless maven")
fi

printf '\n== closing lines\n'
printf '%s\n' "${results[@]}" "${closing[@]}" "${skipped[@]}"
