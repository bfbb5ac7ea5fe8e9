#!/usr/bin/env bash
# `cargo test`, with the ignored tests whose servers this machine has. Ends by counting those that it skipped, and says what to install.
#
#   tools/cargo-test.sh [--slow] [ARGUMENTS OF cargo test]
#
# The reason of a test's `#[ignore]` decides:
#
#   "needs Kafka and kcat"        runs if the machine has both; `remedy` below has the names
#   "slow", "slow, needs MySQL"   the same, but only with --slow
#   anything else                 never runs: the entry of a child process, or a measurement
#
# Test programs whose names are among the words of HIGHWATER_TESTS_EXCEPT are left out, as cargo has no option for that.
set -euo pipefail

has() { local program; for program; do command -v "$program" >/dev/null || return 1; done; }

can_make_namespaces() {
  local name=highwater-probe-$$ status=0
  ip netns add "$name" || return 1
  ip -n "$name" link add name probe0 type veth peer name probe1 || status=1
  ip netns delete "$name"
  return $status
}

can_mount() {
  local folder status=0
  folder=$(mktemp -d)
  { mount -t tmpfs -o size=1m none "$folder" && umount "$folder"; } || status=1
  rmdir "$folder"
  return $status
}

# remedy NEED: prints nothing if this machine meets the need, else how to meet it
remedy() {
  local install='apt-get install -y'
  case $1 in
    Kafka | Apicurio | Cassandra) has java mvn || echo "$install openjdk-17-jre-headless maven" ;;
    HDFS | Iceberg) has javac mvn || echo "$install openjdk-17-jdk-headless maven" ;;
    PostgreSQL) compgen -G '/usr/lib/postgresql/*/bin/initdb' >/dev/null || has initdb || echo "$install postgresql" ;;
    'PostgreSQL 18')
      local bin=${HIGHWATER_POSTGRES_BIN:-$(compgen -G '/usr/lib/postgresql/*/bin' | sort -V | tail -n 1)}
      [[ $("${bin:+$bin/}initdb" --version 2>/dev/null) =~ \ (1[89]|[2-9][0-9])[.a-z] ]] ||
        echo "micromamba create -p DIR -c conda-forge postgresql=18, and set HIGHWATER_POSTGRES_BIN=DIR/bin" ;;
    psql) has psql || echo "$install postgresql-client" ;;
    kcat) has kcat || echo "$install kcat" ;;
    Redis) has redis-cli redis-check-rdb || echo "$install redis-tools" ;;
    S3) has micromamba python3 curl openssl || echo "$install python3 curl openssl, and put micromamba on PATH" ;;
    MySQL) has micromamba || [[ $(mysqld --version 2>/dev/null) == *MySQL* ]] || echo "put MySQL's mysqld or micromamba on PATH" ;;
    MariaDB) PATH=$PATH:/usr/sbin has mariadbd || echo "$install mariadb-server-core" ;;
    Azurite) has node npm python3 || echo "$install npm python3" ;;
    Python) python3 -c 'import ensurepip' 2>/dev/null || echo "$install python3-venv" ;;
    'network namespaces') can_make_namespaces 2>/dev/null || echo "$install iproute2, and run as root with CAP_SYS_ADMIN and CAP_NET_ADMIN" ;;
    'tmpfs mounts') can_mount 2>/dev/null || echo "run as root with CAP_SYS_ADMIN" ;;
    *) echo "tools/cargo-test.sh: a test needs '$1', which the function remedy does not know" >&2; return 1 ;;
  esac
}

# obstacle REASON: prints nothing if a test that is ignored for this reason can run, else why it cannot
obstacle() {
  local needs=${1#slow} need advice
  if [[ $1 == slow* && $HIGHWATER_TESTS_SLOW == no ]]; then echo "slow: make test-connectors"; return; fi
  needs=${needs#, } needs=${needs#needs }
  while read -r need; do
    [ -n "$need" ] || continue
    advice=$(remedy "$need") || return 1
    [ -z "$advice" ] || { echo "needs $need: $advice"; return; }
  done <<<"${needs// and /$'\n'}"
}

# list_tests PROGRAM [ARGUMENTS]
list_tests() { "$@" --list | sed -n 's/: test$//p' | sort; }

# run_program PROGRAM [ARGUMENTS]: cargo calls this in place of each test program. One pass runs the program's plain tests and the
# ignored ones that can run, so that those that wait for a server overlap with those that work.
run_program() {
  local program=$1 selected ignored name reason argument arguments=(--include-ignored --exact)
  local -A obstacles
  shift
  # each example of the documentation is a program too, and takes no arguments
  [[ $program == */deps/* ]] || exec "$program" "$@"
  name=${program##*/}
  [[ " ${HIGHWATER_TESTS_EXCEPT:-} " != *" ${name%-*} "* ]] || return 0
  selected=$(list_tests "$program" "$@")
  mapfile -t ignored < <(comm -12 <(list_tests "$program" --ignored) - <<<"$selected")
  [ ${#ignored[@]} -gt 0 ] || exec "$program" "$@"

  # libtest prints reasons only in a run, which is instant if all its tests are ignored
  while read -r name reason; do
    if [[ $reason == slow* || $reason == needs* ]]; then
      [ -n "${obstacles[$reason]+known}" ] || obstacles[$reason]=$(obstacle "$reason")
      [ -n "${obstacles[$reason]}" ] || continue
      echo "test $name ... skipped, $reason"
      echo "${obstacles[$reason]}" >>"$HIGHWATER_TESTS_SKIPPED"
    fi
    arguments+=(--skip "$name")
  done < <("$program" --color never --exact "${ignored[@]}" | sed -nE 's/^test ([^ ]+)( - should panic)? \.\.\. ignored,? ?/\1 /p')

  # --exact would change the meaning of the caller's filters, so they become names to skip
  while read -r name; do arguments+=(--skip "$name"); done < <(comm -23 <(list_tests "$program") - <<<"$selected")
  for argument; do
    case $argument in --nocapture | --no-capture | --show-output | --quiet | --test-threads=*) arguments+=("$argument") ;; esac
  done
  exec "$program" "${arguments[@]}"
}

if [ "${1:-}" = --run-program ]; then shift; run_program "$@"; exit; fi

export HIGHWATER_TESTS_SLOW=no
if [ "${1:-}" = --slow ]; then HIGHWATER_TESTS_SLOW=yes; shift; fi
HIGHWATER_TESTS_SKIPPED=$(mktemp)
export HIGHWATER_TESTS_SKIPPED
trap 'rm -f "$HIGHWATER_TESTS_SKIPPED"' EXIT

status=0
"${CARGO:-cargo}" test --config "target.'cfg(all())'.runner = ['$(realpath "${BASH_SOURCE[0]}")', '--run-program']" "$@" || status=$?
sort "$HIGHWATER_TESTS_SKIPPED" | uniq -c | sed -E 's/^ *([0-9]+) /--  \1 skipped, /'
exit $status
