#!/usr/bin/env bash
# A PostgreSQL on loopback, for tests and to try things. Needs the program `postgres`, which Debian has in package postgresql.
# HIGHWATER_POSTGRES_BIN names the folder with the programs of another version.
# As root it runs as user postgres, who must be able to reach DIR. With --watch-pid it ends with that process, and DIR is deleted.
# What it writes survives its own death, but not the machine's. It has a certificate for localhost, DIR/data/server.crt, and wants passwords of members of role `with_password`.
#
#   tools/postgres.sh start DIR [--watch-pid PID] [SETTING=VALUE …]     prints its address
#   tools/postgres.sh copy DIR URL                                      prepares DIR as a standby of the server at URL
#   tools/postgres.sh stop DIR                                          ends it, and keeps its data
#   tools/postgres.sh kill DIR                                          ends it as a power cut would
#   tools/postgres.sh pause DIR | resume DIR                            makes it stand still, lets it go on
set -euo pipefail
source "$(dirname "${BASH_SOURCE[0]}")/ports.sh"
what=${1:?start, copy, stop, kill, pause or resume} dir=${2:?a directory}
shift 2

bin=${HIGHWATER_POSTGRES_BIN:-$(ls -d /usr/lib/postgresql/*/bin 2>/dev/null | sort -V | tail -n 1 || true)}
[ -n "$bin" ] || bin=$(dirname "$(readlink -f "$(command -v postgres)")") ||
  { echo "postgres is missing. On Debian: apt-get install postgresql" >&2; exit 1; }
server() { head -n 1 "$dir/data/postmaster.pid" 2>/dev/null; }
# the server's processes are children of the first one
signal() { local pid; pid=$(server); kill "-$1" "$pid"; pkill "-$1" -P "$pid" || true; }

# The children are listed while their parent lives. One that survived would hold the shared memory, and prevent the next start.
kill_all() {
  local pid pids
  pid=$(server)
  kill -STOP "$pid"
  mapfile -t pids < <(pgrep -P "$pid"; echo "$pid")
  kill -KILL "${pids[@]}"
  for pid in "${pids[@]}"; do
    while kill -0 "$pid" 2>/dev/null; do sleep 0.05; done
  done
}

case $what in
  start | copy) ;;
  stop) pid=$(server) || exit 0; kill -INT "$pid"; while kill -0 "$pid" 2>/dev/null; do sleep 0.1; done; exit 0 ;;
  kill) kill_all; exit 0 ;;
  pause) signal STOP; exit 0 ;;
  resume) signal CONT; exit 0 ;;
  *) echo "postgres.sh: start, copy, stop, kill, pause or resume?" >&2; exit 2 ;;
esac

watch=
[ "${1:-}" != --watch-pid ] || { watch=$2; shift 2; }
as=()
mkdir -p "$dir"; dir=$(cd "$dir" && pwd)
[ "$(id -u)" != 0 ] || { as=(runuser -u postgres --); chown postgres "$dir"; }
cd "$dir"
if [ "$what" = copy ]; then
  "${as[@]}" "$bin/pg_basebackup" -d "$1" -D "$dir/data" --write-recovery-conf --create-slot --slot standby --checkpoint fast --no-sync
  echo "hot_standby_feedback = on" >>data/postgresql.auto.conf
  exit 0
fi
if ! [ -s data/PG_VERSION ]; then
  "${as[@]}" "$bin/initdb" -D "$dir/data" -U postgres -A trust --no-sync >initdb.log
  sed -i '1i host all +with_password 127.0.0.1/32 scram-sha-256' data/pg_hba.conf
  "${as[@]}" openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -days 3650 -subj /CN=localhost \
    -addext subjectAltName=DNS:localhost -keyout "$dir/data/server.key" -out "$dir/data/server.crt" 2>>initdb.log
fi
# the same port again if it was started here before
[ -s port ] || free_ports 1 >port
port=$(cat port)
settings=(-p "$port" -c listen_addresses=127.0.0.1 -c "unix_socket_directories=$dir/data" -c wal_level=logical -c ssl=on -c fsync=off)
settings+=(-c max_replication_slots=64 -c max_wal_senders=32)
for setting in "$@"; do settings+=(-c "$setting"); done
"${as[@]}" "$bin/pg_ctl" -D "$dir/data" -l "$dir/data/log" -w -s start -o "${settings[*]}" </dev/null >&2 || { tail data/log >&2; exit 1; }
if [ -n "$watch" ]; then
  pid=$(server)
  # In a process group of its own, the watcher survives a signal to the group of the test.
  set -m
  (while kill -0 "$watch" 2>/dev/null && kill -0 "$pid" 2>/dev/null; do sleep 1; done
   kill -0 "$watch" 2>/dev/null && exit
   ! kill -QUIT "$pid" 2>/dev/null || while kill -0 "$pid" 2>/dev/null; do sleep 0.1; done
   rm -rf "$dir") </dev/null >/dev/null 2>&1 &
fi
echo "postgres://postgres@127.0.0.1:$port/postgres"
