#!/usr/bin/env bash
# Upgrades three servers one by one while a pipeline runs on two of them: rolling_upgrade.sh OLD_PROGRAM NEW_PROGRAM
#
# The pipeline also moves back to the old program once. Its output must equal a recomputation, and no attempt may fail. It needs jq.
set -euo pipefail
# shellcheck source=tests/released/making.sh
source "$(dirname "${BASH_SOURCE[0]}")/making.sh" "${1:?the old program}" old
old=$program
new=$(realpath "${2:?the new program}")
cd "$work"
export XDG_CONFIG_HOME=$work/config
declare -A servers addresses

cat >p.sql <<'SQL'
SET 'checkpoint_interval' = '500 ms';
CREATE TABLE numbers (n BIGINT) WITH ('connector' = 'file', 'path' = 'in.jsonl', 'format' = 'json', 'scan.follow' = 'true');
CREATE VIEW sums AS SELECT n % 7 AS part, count(*) AS n, sum(n) AS total FROM numbers GROUP BY n % 7;
CREATE TABLE copies WITH ('connector' = 'file', 'path' = 'out/copies/', 'format' = 'json', 'sink.rolling.interval' = '500 ms') AS
SELECT n FROM numbers;
CREATE TABLE joined WITH ('connector' = 'file', 'path' = 'out/joined/', 'format' = 'debezium-json', 'sink.rolling.interval' = '500 ms') AS
SELECT a.part, a.n, b.total FROM sums AS a JOIN sums AS b ON (a.part + 1) % 7 = b.part;
SQL

# start NODE PROGRAM: each node has a loopback address of its own, so that its mesh ports are free
start() {
  : >"$1.log"
  "$2" server --name "$1" --listen "127.$(($$ % 250 + 1)).200.$(printf %d "'$1")" --port 0 --dir "$1" --store store --slots 1 2>>"$1.log" &
  servers[$1]=$!
  await grep 'server at' "$1.log"
  addresses[$1]=$(grep -oP 'server at \K[^,]*' "$1.log")
}

# ask PROGRAM NODE ARGUMENT…
ask() { "$1" "${@:3}" --server "${addresses[$2]}"; }
has_copied() { [ "$(cat out/copies/part-* | wc -l)" -ge "$1" ]; }
await_output() { await has_copied $(($(wc -l <in.jsonl) + 20)); }

# replace NODE PROGRAM
replace() {
  ask "$2" "$1" server node drain "$1"
  kill "${servers[$1]}"
  wait "${servers[$1]}"
  start "$1" "$2"
  await_output
}

for node in a b c; do start $node "$old"; done
touch in.jsonl
(for ((n = 0; ; n++)); do echo "{\"n\":$n}" >>in.jsonl && sleep 0.05; done) &
feeder=$!
ask "$old" a submit p.sql --processes 2 --wait
await_output

replace a "$new"
replace b "$new"
# An old client and an old node change a pipeline that runs on the new program, and then that node has to take it.
ask "$old" c submit p.sql --processes 1 --set tick=50ms --wait
for node in a b; do ask "$new" c server node drain $node; done
await_output
replace a "$new"
replace b "$new"
ask "$new" a submit p.sql --processes 2 --set tick=50ms --wait
replace c "$new"

kill $feeder
wait $feeder || true
await has_copied "$(wc -l <in.jsonl)"
ask "$new" a stop p
sed "s/, 'scan.follow' = 'true'//; s|'out/|'whole/out/|" p.sql >whole.sql
"$new" run whole.sql "${run_arguments[@]}"
diff <(fold_rows .) <(fold_rows whole)

jq -nr '[inputs.record] | .[] | select(.kind == "place")
  | "attempt \(.attempt): \(.program) on \([.node, .members[1:][]?.node] | join(", ")), by a \(if .follower then "handover" else "start" end)"' store/_cluster/log/*
jq -ne '[inputs.record | (.end, (.newer // .).step.ended.end) | select(.error)] | if . == [] then "the output is right" else halt_error end' -r store/_cluster/log/*
