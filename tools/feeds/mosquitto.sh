#!/usr/bin/env bash
# mosquitto.sh PORT DIR: runs an MQTT broker on loopback, in the foreground. It saves its sessions when it is terminated.
# MOSQUITTO_SETTINGS has more lines for its configuration.
set -euo pipefail
port=${1:?a port} dir=$(realpath -m "${2:?a directory}")

mkdir -p "$dir"
cat >"$dir/mosquitto.conf" <<CONF
listener $port 127.0.0.1
user $(id -un)
allow_anonymous true
max_queued_messages 0
persistence true
persistence_location $dir/
log_type warning
log_type subscribe
${MOSQUITTO_SETTINGS:-}
CONF
PATH=$PATH:/usr/sbin exec mosquitto -c "$dir/mosquitto.conf"
