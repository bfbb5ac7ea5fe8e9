# Functions for the scripts that start a server. Each node has a folder in $dir, with the files pid, ports and log.

source "$(dirname "${BASH_SOURCE[0]}")/ports.sh"

alive() { [[ $(ps -o stat= -p "$1") == [^Z]* ]]; }

signal() {
  local file pid
  for file in "$dir"/*/pid; do
    pid=$(cat "$file" 2>/dev/null) || continue
    kill "-$1" "$pid" 2>/dev/null || true
    [ "$1" != KILL ] || { while alive "$pid"; do sleep 0.05; done; rm -f "$file"; }
  done
}

# control COMMAND OTHERS…: does kill, pause or resume and exits; returns if the command is one of the others
control() {
  case $1 in
    kill) signal KILL; exit ;;
    pause) signal STOP; exit ;;
    resume) signal CONT; exit ;;
  esac
  [[ " ${*:2} " == *" $1 "* ]] || { echo "the commands are ${*:2} kill pause resume" >&2; exit 2; }
}

# end_with PID: kills the nodes and deletes $dir when that process has ended. With `set -m` the watcher gets a process group of its own:
# a time limit or a closed terminal signals the whole group of a test, and some servers survive that.
end_with() {
  set -m
  (while kill -0 "$1"; do sleep 1; done; signal KILL; rm -rf "$dir") </dev/null >/dev/null 2>&1 &
  set +m
}

# A self-signed certificate for 127.0.0.1.
certificate() {
  [ -s "$dir/tls.crt" ] || openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -days 3650 -subj /CN=test \
    -addext subjectAltName=IP:127.0.0.1 -keyout "$dir/tls.key" -out "$dir/tls.crt" 2>/dev/null
}

# start_node FOLDER TEXT: runs the caller's `launch PORT PORT` there until its log has TEXT, and sets $port. A node that dies is tried
# again, because a port may be taken.
start_node() {
  local pid ports
  mkdir -p "$1"
  for _ in 1 2 3 4 5; do
    ports=$(cat "$1/ports" 2>/dev/null || free_ports 2)
    port=${ports% *}
    : >"$1/log"
    (cd "$1" && launch "$port" "${ports#* }") </dev/null >>"$1/log" 2>&1 &
    pid=$!; echo $pid >"$1/pid"
    while kill -0 $pid 2>/dev/null; do
      if grep -q "$2" "$1/log"; then echo "$ports" >"$1/ports"; return; fi
      [ $SECONDS -lt 900 ] || { kill -KILL $pid; break 2; }
      sleep 0.1
    done
  done
  rm "$1/pid"; tail -n 20 "$1/log" >&2; exit 1
}
