#!/usr/bin/env bash
# A MariaDB on loopback, for tests and to try things. Takes `mariadbd` from PATH or /usr/sbin (Debian's mariadb-server-core); exits with 3 if
# there is none. With --watch-pid it ends with that process, and DIR is deleted.
#
#   tools/mariadb.sh start DIR [--watch-pid PID]     prints its address
#   tools/mariadb.sh kill|pause|resume DIR
set -euo pipefail
what=${1:?a command} dir=${2:?a directory} watch=${4:-}
source "$(dirname "${BASH_SOURCE[0]}")/server.sh"
control "$what" start

server=$(PATH=$PATH:/usr/sbin command -v mariadbd) || { echo "mariadbd is missing" >&2; exit 3; }
base=$(dirname "$(dirname "$server")")
mkdir -p "$dir"; dir=$(realpath "$dir")
# A server that starts deletes the temporary tables of any other in the same directory.
settings=(--no-defaults --basedir="$base" --datadir="$dir/data" --tmpdir="$dir" --innodb-log-file-size=16M)
[ -d "$dir/data" ] || "$base/bin/mariadb-install-db" "${settings[@]}" --auth-root-authentication-method=normal --skip-test-db --force >"$dir/log" 2>&1 ||
  { cat "$dir/log" >&2; exit 1; }

launch() { exec "$server" "${settings[@]}" --user="$(id -un)" --bind-address=127.0.0.1 --port="$1" --socket="$dir/socket"; }
start_node "$dir/node" 'ready for connections'
[ -z "$watch" ] || end_with "$watch"
echo "mysql://root@127.0.0.1:$port"
