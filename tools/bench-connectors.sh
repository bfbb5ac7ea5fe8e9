#!/usr/bin/env bash
# Measures the sinks and PostgreSQL's snapshot and change stream beside their bare clients, on servers that it starts on loopback, one at a time.
#
#   tools/bench-connectors.sh [--rows N] [--runs N] [--format json]
#
# HIGHWATER is the program (target/release/highwater), CONNECTORS a choice of postgres, mysql, redis, cassandra and http.
set -euo pipefail
tools=$(dirname "${BASH_SOURCE[0]}")
source "$tools/server.sh"

# a web service that acknowledges everything
launch() {
  exec python3 -u - "$1" <<'PYTHON'
import http.server, sys

class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_POST(self):
        self.rfile.read(int(self.headers["content-length"]))
        self.wfile.write(b"HTTP/1.1 204 No Content\r\n\r\n")

http.server.ThreadingHTTPServer.request_queue_size = 64
server = http.server.ThreadingHTTPServer(("127.0.0.1", int(sys.argv[1])), Handler)
print("listening")
server.serve_forever()
PYTHON
}

# each server ends with the subshell that starts it
for connector in ${CONNECTORS:-postgres mysql redis http cassandra}; do (
  dir=$(mktemp -d) owner=$BASHPID SECONDS=0
  case $connector in
    postgres) url=$("$tools/postgres.sh" start "$dir" --watch-pid $owner) ;;
    mysql) url=$("$tools/mysql.sh" start "$dir" --watch-pid $owner) ;;
    redis) url=redis://$("$tools/redis.sh" start "$dir" --watch-pid $owner --appendonly no) ;;
    cassandra) url=cassandra://cassandra:cassandra@$("$tools/cassandra.sh" start "$dir" --watch-pid $owner) ;;
    http) end_with $owner; start_node "$dir/1" listening; url=http://127.0.0.1:$port/ ;;
    *) rmdir "$dir"; echo "there is no benchmark for '$connector'" >&2; exit 2 ;;
  esac
  program=${HIGHWATER:-$tools/../target/release/highwater}
  "$program" dev bench connectors --sink "$url" "$@"
  [ "$connector" != postgres ] || "$program" dev bench change-stream --postgres "$url" "$@"
) done
