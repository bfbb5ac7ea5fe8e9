#!/usr/bin/env bash
# A MySQL on loopback, for tests and to try things. Takes `mysqld` from PATH, or installs conda-forge's by micromamba into the user's cache;
# exits with 3 if it can do neither. With --watch-pid it ends with that process, and DIR is deleted. Its authority for TLS is DIR/data/ca.pem.
#
#   tools/mysql.sh start DIR [--watch-pid PID [OPTION…]]   prints its address; options are mysqld's
#   tools/mysql.sh kill DIR                                ends it as a crash would, and keeps its data
set -euo pipefail
source "$(dirname "${BASH_SOURCE[0]}")/server.sh"
what=${1:?start or kill} dir=${2:?a directory} watch=${4:-}

case $what in
  start) ;;
  kill) pid=$(cat "$dir/pid"); kill -KILL "$pid"; while alive "$pid"; do sleep 0.1; done; rm -f "$dir/pid"; exit 0 ;;
  *) echo "mysql.sh: start or kill?" >&2; exit 2 ;;
esac

cache=${XDG_CACHE_HOME:-$HOME/.cache}/highwater/mysql
mysqld=$(command -v mysqld) && ! "$mysqld" --version | grep -q MariaDB || {
  mysqld=$cache/bin/mysqld
  # Several tests may need it at once.
  mkdir -p "${cache%/*}"; exec 9>"$cache.lock"; ! command -v flock >/dev/null || flock 9
  [ -x "$mysqld" ] || micromamba create -y -q -p "$cache" -c conda-forge mysql-server=8.4 >&2 ||
    { echo "mysqld is missing, and micromamba cannot install it" >&2; exit 3; }
  exec 9>&-
}

mkdir -p "$dir"; cd "$dir"; dir=$PWD
settings=(--no-defaults --user="$(id -un)" --datadir="$dir/data" --tmpdir="$dir" --innodb-redo-log-capacity=16M --performance-schema=OFF)
[ -d data ] || "$mysqld" "${settings[@]}" --initialize-insecure 2>log || { cat log >&2; exit 1; }
for _ in 1 2 3; do
  # the same port again if it was started here before
  port=$(cat port 2>/dev/null || free_ports 1)
  : >log
  "$mysqld" "${settings[@]}" --bind-address=127.0.0.1 --port="$port" --socket="$dir/socket" --mysqlx=OFF \
    --binlog-row-metadata=FULL "${@:5}" </dev/null >>log 2>&1 &
  pid=$!
  while alive $pid && ! grep -q 'ready for connections' log; do sleep 0.2; done
  ! alive $pid || break
done
alive $pid || { cat log >&2; exit 1; }
echo $pid >pid; echo "$port" >port
if [ -n "$watch" ]; then
  # In a process group of its own, the watcher survives a signal to the group of the test. The server may have been restarted by then.
  set -m
  (while alive "$watch"; do sleep 1; done
   kill -KILL "$(cat pid)" || true; sleep 1; rm -rf "$dir") </dev/null >/dev/null 2>&1 &
fi
echo "mysql://root@127.0.0.1:$port"
