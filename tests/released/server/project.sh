#!/usr/bin/env bash
# Writes VERSION/project.tar.gz for tests/program/server/released.rs: project.sh PATH/OF/highwater VERSION
#
# It has the folder of a server that was killed, and in it a project. The pipeline `copy` reads a view of the pipeline `source`. A second
# version of `source` has left out the odd numbers, and a rollback has undone that.
set -euo pipefail
# shellcheck source=tests/released/making.sh
source "$(dirname "${BASH_SOURCE[0]}")/../making.sh"
mkdir -p "$work/server/shop"
cd "$work/server"
export XDG_CONFIG_HOME=$work/config

cat >shop/highwater.toml <<'TOML'
name = "shop"

[variables]
interval = "100 ms"

[pipelines.source]
file = "source.sql"

[pipelines.copy]
file = "copy.sql"
TOML
cat >shop/source.sql <<'SQL'
SET 'checkpoint_interval' = '${var:interval}';
CREATE TABLE numbers (n BIGINT) WITH ('connector' = 'file', 'path' = 'in.jsonl', 'format' = 'json', 'scan.follow' = 'true');
CREATE MATERIALIZED VIEW sums AS SELECT n % 3 AS part, sum(n) AS total FROM numbers GROUP BY n % 3;
SQL
cat >shop/copy.sql <<'SQL'
SET 'checkpoint_interval' = '${var:interval}';
CREATE TABLE sums WITH ('connector' = 'file', 'path' = 'out/sums/', 'format' = 'debezium-json', 'sink.rolling.interval' = '100 ms') AS
SELECT part, total FROM source.sums;
SQL

append() { seq "$1" "$2" | sed 's/.*/{"n":&}/' >>in.jsonl; }
has_total() { [ "$(fold_rows . | jq -s 'map(.[0][1].total * .[1]) | add')" = "$1" ]; }

"$program" server --name one --port 0 --dir one --store store --slots 8 2>"$work/log" &
server=$!
await grep 'server at' "$work/log"
HIGHWATER_SERVER=$(grep -oP 'server at \K[^,]*' "$work/log")
export HIGHWATER_SERVER

append 0 9
"$program" apply --project shop
await has_total 45
sed -i.old 's/GROUP BY/WHERE n % 2 = 0 &/' shop/source.sql
"$program" apply --project shop --recompute
append 10 19
await has_total 90
mv shop/source.sql.old shop/source.sql
"$program" rollback source --wait
await has_total 190
kill -KILL $server
wait $server 2>/dev/null || true
sleep 1

echo "$PWD" >folder.txt
stat -c '%n %i-%.9W' in.jsonl | sed -E 's/\.([0-9]{9})$/\1/' >identities.txt
find . -type s -delete
expect_stored '"owner"' '"undo":true' '"view_reads"'
pack project .
