#!/usr/bin/env bash
# Writes what tests/program/server/released.rs needs of a release: make.sh PATH/OF/highwater VERSION
#
# VERSION/server.tar.gz has the folder of a server that was killed, with a pipeline of each status, and in answers/ what it said of them.
# VERSION/openapi.json describes its API, VERSION/metrics.txt has the names, types and labels of its metrics.
# VERSION/feeds.tar.gz has the feeds of a standby. It needs curl and jq, and HIGHWATER_PYTHON must name an interpreter with pyarrow.
set -euo pipefail
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
# shellcheck source=tests/released/making.sh
source "$here/../making.sh"
mkdir -p "$work/server/answers" "$released/$version"
cd "$work/server"
cp "$here"/*.sql .
# totals.sql gets a bundle: an included file and a function
cp "$released/7cd9b95/examples/wasm/fee.wasm" .
{ grep -v 'MATERIALIZED VIEW' "$here/totals.sql"; echo "CREATE FUNCTION fee(cents BIGINT, per_mille BIGINT) RETURNS BIGINT LANGUAGE wasm AS 'fee.wasm';"; } >included.sql
{ echo "INCLUDE 'included.sql';"; grep 'MATERIALIZED VIEW' "$here/totals.sql"; } >totals.sql
export XDG_CONFIG_HOME=$PWD/config

highwater() { "$program" "$@"; }
api() { curl -fsS --noproxy '*' -H 'Content-Type: application/json' "$HIGHWATER_SERVER/api/v1$1" "${@:2}"; }
append() { seq "$1" "$2" | sed 's/.*/{"n":&}/' >>in.jsonl; }
is() { api "/pipelines/$1" | jq -e "$2"; }
has_copied() { [ "$(cat out/part-* | wc -l)" = "$1" ]; }
has_counted() { api /pipelines/totals/query -d "{\"sql\": \"SELECT 'counted' AS it FROM totals WHERE n = $1\"}" | grep counted; }
start() {
  "$program" server --name one --port 0 --dir one --store store --slots 8 --python "$HIGHWATER_PYTHON" --rebalance-after off 2>"$work/log" &
  server=$!
  await grep 'server at' "$work/log"
  HIGHWATER_SERVER=$(grep -oP 'server at \K[^,]*' "$work/log")
  export HIGHWATER_SERVER
}

start
append 0 9
highwater submit copy.sql
highwater submit totals.sql
await has_copied 10
await has_counted 10
await is totals .checkpoint

echo 'SELECT 1 AS n' >done.sql
echo 'no JSON' >bad.jsonl
bad="CREATE TABLE bad (n BIGINT) WITH ('connector' = 'file', 'path' = 'bad.jsonl', 'format' = 'json'); SELECT * FROM bad"
echo "$bad" >broken.sql
highwater submit done.sql
highwater submit done.sql --name removed
highwater submit broken.sql || true
await is 'done' '.status == "finished"'
await is broken '.status == "failed"'
highwater rm removed

# one change that succeeds, and one that is rolled back
highwater submit copy.sql --workers 2 --set tick=50ms
{ cat totals.sql; echo "$bad"; } >changed.sql
highwater submit changed.sql --name totals || true
await is totals '.status == "running" and .version == 1 and .attempt > 2'
await has_counted 10
highwater stop totals --savepoint ten

# a version with a Python project
mkdir project
echo 'RATE = 3' >project/rates.py
printf 'from rates import RATE\n\n\ndef score(n):\n    return n * RATE\n' >project/scores.py
echo "CREATE FUNCTION score(n BIGINT) RETURNS BIGINT LANGUAGE python AS 'scores.py:score'; SELECT score(1) AS n" >project/scored.sql
highwater submit project/scored.sql
await is scored '.status == "finished"'
api /pipelines/scored/files >answers/files.json

# an idle pipeline gives up its second worker after 150 seconds
highwater submit copy.sql --workers 1..2 --scale-after 15s --set tick=50ms
await is copy '.scaled and .status == "running"'

kill $server
wait $server
start
highwater start totals
api /pipelines/copy/restart -H 'Idempotency-Key: once' -d '{}' >/dev/null
await is copy '.status == "running"'
await is totals '.status == "running"'

# The standby is frozen, so its feeds stay in the store.
"$program" server --name two --port 0 --dir "$work/two" --store store --slots 8 --rebalance-after off 2>"$work/two.log" &
second=$!
await grep 'server at' "$work/two.log"
highwater submit copy.sql --standby --set tick=50ms
await is copy '.follower.phase == "ready"'
standby=$(pgrep -P $second)
kill -STOP "$standby"
append 10 19
await has_copied 20
await has_counted 20
mkdir "$work/feeds"
(cd store && cp --parents copy/g*/e0/feed-* "$work/feeds" && cd "$work/feeds" && pack feeds copy)
kill -CONT "$standby"

scrape() { curl -fsS --noproxy '*' "$HIGHWATER_SERVER/metrics"; }
scrape | sed -nE '/^# TYPE /p; /^[a-z]/ { s/="([^"\\]|\\.)*"//g; s/ .*//; p }' | LC_ALL=C sort -u >"$released/$version/metrics.txt"
api /openapi.json | jq -S 'del(.info, (.. | objects | (.description, .summary) | strings))' -c >"$released/$version/openapi.json"
highwater stop totals
await highwater server node drain two
kill $second
wait $second

for name in copy totals 'done' broken; do api "/pipelines/$name" >"answers/$name.json"; done
api /audit >answers/audit.json
# the token is good for this archive alone
highwater server token reader --role read >answers/token.txt
highwater server context set kept http://127.0.0.1:7421
kill -KILL $server
wait $server 2>/dev/null || true
sleep 1

# The test puts its own folder and file in the place of these.
echo "$PWD" >folder.txt
stat -c '%n %i-%.9W' in.jsonl | sed -E 's/\.([0-9]{9})$/\1/' >identities.txt
# only the store has the bundle
rm -r included.sql fee.wasm one/definitions/totals/*.files project
find . -type s -delete
expect_stored '"follow"' '"reached"' '"keeps"' '"autoscale"' '"scaled"' '"standby":true' '"project"'
pack server .
