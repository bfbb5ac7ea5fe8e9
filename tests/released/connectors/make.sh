#!/usr/bin/env bash
# Writes the stores of tests/connectors/released.rs: make.sh PATH/OF/highwater VERSION [NAME…]
#
# VERSION/connectors/NAME.tar.gz has NAME.sql as p.sql, the store of a run that was cut short, and what the external system had then.
# It needs the servers of tools/, jq, kcat, and Python with the packages pymysql and cassandra-driver.
set -euo pipefail
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
# shellcheck source=tests/released/making.sh
source "$here/../making.sh"

client() { python3 "$here/clients.py" "$@"; }
use_address() { sed -i "s|\$ADDRESS|$1|" p.sql; }
rows() { seq "$1" "$2" | sed 's/.*/{"id":&,"txt":"row &"}/'; }

# Slow input lets the sinks publish each checkpoint before the next one.
slow_down() { sed -i "s/'number-of-rows'/'rows-per-second' = '3', &/" p.sql; }

# Leaves two checkpoints published, and the records of the third in the store.
kill_before_publishing() {
  slow_down
  killed_at commit.recorded@3 --workers 2
}

# write_rows FROM TO OPTIONS [CONSTRAINT]: lets the program write these rows to a table with these options. $prefix replaces "row" in their texts.
write_rows() {
  rows "$1" "$2" | sed "s/row /${prefix:-row} /" >"$work/rows.jsonl"
  echo "CREATE TABLE a (id BIGINT, txt STRING) WITH ('connector' = 'file', 'path' = '$work/rows.jsonl', 'format' = 'json');
        CREATE TABLE b (id BIGINT, txt STRING${4:+, $4}) WITH ($3); INSERT INTO b SELECT * FROM a" >"$work/write.sql"
  "$program" run "$work/write.sql" "${run_arguments[@]}" --workers 1
}

start_bucket() {
  local log
  log=$(mktemp "$work/XXX")
  python3 "$tools/stores/gcs.py" >"$log" &
  await grep port "$log"
  bucket=http://127.0.0.1:$(sed 's/^port //' "$log")/bucket
  use_address "${bucket%/*}"
}

download_bucket() {
  curl -fsS --noproxy '*' "$bucket?list-type=2" | grep -oP '<Key>\K[^<]*' | while read -r key; do
    curl -fsS --noproxy '*' --create-dirs -o "bucket/$key" "$bucket/$key"
  done
}

# start_server NAME [OPTION…]: starts tools/NAME.sh in $server, and sets $address
start_server() {
  server=$(mktemp -d /tmp/released-server.XXXXXX)
  address=$("$tools/$1.sh" start "$server" --watch-pid $$ "${@:2}")
}

make_files() { kill_before_publishing; }

make_delta() { kill_before_publishing; }

# Some deletions are in the table, one is in the store, and one is still to come.
make_delta_upserts() {
  slow_down
  killed_at commit.recorded@4 --workers 2
}

make_iceberg() {
  start_bucket
  make_delta_upserts
  download_bucket
}

# append_to_iceberg FROM TO: writes these rows to the table `iceberg` of p.sql
append_to_iceberg() {
  write_rows "$1" "$2" "'connector' = 'iceberg', 'catalog-type' = 'hadoop', 'warehouse' = 'gs://bucket/lake', 'catalog-table' = 'iceberg', $(grep gs.endpoint p.sql)"
}

make_half_read_iceberg() {
  start_bucket
  append_to_iceberg 1 60
  killed_at commit.recorded@3 --workers 2
  download_bucket
}

# As make_followed. The rows 21 to 40 of the Delta table get their right texts only after the stop.
make_followed_lakes() {
  start_bucket
  upsert() { write_rows "$1" "$2" "'connector' = 'delta', 'path' = 'lake', 'write.upsert.enabled' = 'true'" 'PRIMARY KEY (id) NOT ENFORCED'; }
  append_to_iceberg 1 20
  upsert 1 20
  (await has_written 40 && append_to_iceberg 21 40 && prefix=old upsert 21 40) &
  stopped_after 80 --workers 2
  append_to_iceberg 41 60
  upsert 21 60
  download_bucket
}

# The marker of the second checkpoint lists a part that does not have its name yet.
make_objects() {
  start_bucket
  slow_down
  killed_at publish.committed@2 --workers 2
  download_bucket
}

# Sets $broker to its process, and $address.
start_broker() {
  "$program" dev broker --dir broker --listen 127.0.0.1:0 --partitions 1 >"$PWD.log" 2>&1 &
  broker=$!
  await grep 127.0.0.1: "$PWD.log"
  address=$(grep -o -m 1 '127.0.0.1:[0-9]*' "$PWD.log" | head -n 1)
  use_address "$address"
}

make_routed() {
  start_broker
  kill_before_publishing
  expect_stored '"is_log":true' kafka/names/
  kill $broker
  wait $broker || true
}

# The marker is of a checkpoint that is published in part.
make_kafka() {
  start_broker
  write_rows 1 60 "'connector' = 'kafka', 'properties.bootstrap.servers' = '$address', 'topic' = 'numbers', 'format' = 'json', 'topic.create' = 'true'"
  killed_at commit.recorded --workers 2 --set 'checkpoint_interval=3 epochs'
  # with another number of workers the records are published before a row is read
  killed_at publish.committed@3 --workers 1
  kill $broker
  wait $broker || true
}

# The rows 21 to 40 bring a further field, by which the table grows. The others up to 60 come after the stop.
make_topic_mirror() {
  start_broker
  produce() { kcat -P -b "$address" -t shop.orders; }
  write_rows 1 20 "'connector' = 'kafka', 'properties.bootstrap.servers' = '$address', 'topic' = 'shop.orders', 'format' = 'json', 'topic.create' = 'true'"
  "$program" run p.sql --no-progress --log warn --workers 2 &
  await has_read 20
  rows 21 40 | jq -c '.note = "new"' | produce
  await has_read 40
  await grep -r 'part-.*note' lake/orders/_delta_log
  kill $!
  wait $!
  rows 41 60 | produce
  expect_stored '"note"'
  kill $broker
  wait $broker || true
}

sql() { psql -XqAt -v ON_ERROR_STOP=1 "$address" -c "$1"; }
dump_postgres() { pg_dump --inserts --no-owner "$@" "$address" | grep -v '^--\|^$\|^\\\|^SET \|set_config'; }

make_postgres() {
  start_server postgres
  use_address "$address"
  psql -Xq "$address" -c 'CREATE TABLE copies (id bigint, txt text); CREATE TABLE kept (id bigint PRIMARY KEY, txt text)'
  kill_before_publishing
  dump_postgres >database.sql
}

make_mysql() {
  start_server mysql
  use_address "$address/released"
  client mysql "$address" 'CREATE DATABASE released' 'USE released' \
    'CREATE TABLE copies (id bigint, txt text)' 'CREATE TABLE kept (id bigint PRIMARY KEY, txt text)'
  kill_before_publishing
  client dump "$address" released >database.sql
}

make_redis() {
  start_server redis
  use_address "$address"
  kill_before_publishing
  local cli=(redis-cli -u "redis://$address") key
  for key in $("${cli[@]}" keys 'copies:*'); do echo "HSET $key$("${cli[@]}" hgetall "$key" | sed 's/.*/ "&"/' | tr -d '\n')"; done >commands.txt
  for key in $("${cli[@]}" keys 'kept:*'); do echo "SET $key \"$("${cli[@]}" get "$key")\""; done >>commands.txt
}

make_cassandra() {
  start_server cassandra
  use_address "$address"
  local table statements=("CREATE KEYSPACE released WITH replication = {'class': 'SimpleStrategy', 'replication_factor': 1}")
  for table in copies kept; do statements+=("CREATE TABLE released.$table (id bigint PRIMARY KEY, txt text)"); done
  client cql "$address" "${statements[@]}"
  kill_before_publishing
  printf '%s\n' "${statements[@]}" >statements.cql
  for table in copies kept; do
    client cql "$address" "SELECT id, txt, writetime(txt) FROM released.$table" |
      sed -E "s/(.*)\|(.*)\|(.*)/INSERT INTO released.$table (id, txt) VALUES (\1, '\2') USING TIMESTAMP \3/"
  done >>statements.cql
}

# The service has the requests of the third checkpoint, but the store does not know that.
make_http() {
  python3 "$here/clients.py" receive requests.txt >"$work/port" &
  await grep . "$work/port"
  use_address "http://127.0.0.1:$(cat "$work/port")"
  slow_down
  killed_at publish.flushed@3 --workers 1
}

make_half_read() {
  mkdir in
  rows 1 60 >in/rows.jsonl
  gzip -kn in/rows.jsonl
  write_rows 1 60 "'connector' = 'file', 'path' = 'in/rows.parquet', 'format' = 'parquet'"
  write_rows 1 60 "'connector' = 'file', 'path' = 'in/rows.avro', 'format' = 'avro'"
  write_rows 1 60 "'connector' = 'delta', 'path' = 'lake'"
  # the updates lack the old rows, which only the state has
  { rows 1 60 | jq -c '{op: "c", after: (.txt = "old")}'; rows 1 60 | jq -c '{op: "u", before: {id}, after: .}'; } >in/changes.jsonl
  note_identities
  killed_at commit.recorded@3 --workers 2
}

# Rows 1 to 20 are there at the start, those up to 40 come while it runs, the others after its stop.
make_followed() {
  start_bucket
  mkdir in
  add() {
    rows "$1" $(($1 + 9)) >>in/growing.jsonl
    rows $(($1 + 10)) $(($1 + 19)) >"in/$1.jsonl"
    write_rows "$1" $(($1 + 19)) "'connector' = 'delta', 'path' = 'lake'"
    rows "$1" $(($1 + 19)) | curl -fsS --noproxy '*' -X PUT --data-binary @- "$bucket/in/$1.jsonl"
  }
  add 1
  (await has_written 60 && add 21) &
  stopped_after 120 --workers 2
  note_identities
  add 41
  download_bucket
}

# The cursor is inside the last transaction. database.sql makes all that came before that transaction.
# Only f470350 stops there: later releases end their epochs at commits.
make_postgres_changes() {
  start_server postgres
  use_address "$address"
  local table='CREATE TABLE events (id bigint); INSERT INTO events SELECT generate_series(1, 20);' slot publication
  local small='INSERT INTO events SELECT generate_series(21, 40);'
  sql "$table"
  stopped_after 1 --workers 2
  slot=$(sql 'SELECT slot_name FROM pg_replication_slots WHERE NOT temporary')
  publication=$(sql 'SELECT pubname FROM pg_publication')
  { echo "$table"
    pg_dump --schema-only --no-owner "$address" | grep '^[A-Z]* PUBLICATION'
    echo "SELECT pg_create_logical_replication_slot('$slot', 'pgoutput');"
    echo "$small"; } >database.sql
  sql "$small"
  sql 'INSERT INTO events SELECT generate_series(41, 50000)'
  # the message that begins a transaction has the LSN of its commit
  echo "SELECT max(('x' || encode(substr(data, 2, 8), 'hex'))::bit(64)::bigint)
        FROM pg_logical_slot_peek_binary_changes('$slot', NULL, NULL, 'proto_version', '1', 'publication_names', '$publication')
        WHERE get_byte(data, 0) = ascii('B')" >last_commit.sql
  sql "$(cat last_commit.sql)" >last_commit.txt
  stopped_at row.41 --workers 2 --set 'inflight_bytes=1 KiB'
  [[ $("$program" state show p.sql --format json) == *"$(cat last_commit.txt)"+[1-9]* ]] ||
    { echo "the last checkpoint is not inside the transaction: try again" >&2; exit 1; }
}

# Runs a statement, and notes it for the test.
recorded_sql() { sql "$1" && echo "$1;" >>database.sql; }

# start_recorded_postgres TABLES: the run has the second segment of the log to itself. The test repeats database.sql in the first segment,
# and makes later changes in the third, so the cursors hold as they are.
start_recorded_postgres() {
  start_server postgres
  use_address "$address"
  recorded_sql "$1"
  sql 'SELECT pg_switch_wal()' >/dev/null
}

# Notes the publications and slots. catalog.txt has the numbers that differ on another server, as a store spells them.
record_replication() {
  pg_dump --schema-only --no-owner "$address" | grep '^[A-Z]* PUBLICATION' >>database.sql
  sql "SELECT format('SELECT pg_create_logical_replication_slot(%L, %L);', slot_name, plugin) FROM pg_replication_slots WHERE NOT temporary" >>database.sql
  cat >catalog.sql <<'SQL'
(SELECT unnest(ARRAY[format('\"oid\":%s,\"xmin\":\"%s\"', p.oid, p.xmin), format('\"memberships\":[%s]', r.oid), 'table=' || r.prrelid])
FROM pg_publication p JOIN pg_publication_rel r ON r.prpubid = p.oid ORDER BY p.pubname)
UNION ALL SELECT unnest(ARRAY['127.0.0.1:', 'port=']) || inet_server_port();
SQL
  sql "$(cat catalog.sql)" >catalog.txt
}

has_read() { grep -q "\"newest\":$1" out/totals/part-*; }

# stopped_after_reading ID: runs p.sql until it has counted this row
stopped_after_reading() {
  "$program" run p.sql "${run_arguments[@]}" --workers 2 &
  await has_read "$1"
  kill $!
  wait $!
}

# The snapshot has the rows 1 to 20, and the log those up to 40.
make_mirror() {
  insertions() { printf "INSERT INTO %s SELECT id, 'row ' || id FROM generate_series($1, $2) id; " whole keyed events; }
  start_recorded_postgres "CREATE TABLE whole (id bigint PRIMARY KEY, txt text); CREATE TABLE keyed (id bigint PRIMARY KEY, txt text);
    ALTER TABLE keyed REPLICA IDENTITY FULL; CREATE TABLE events (id bigint, txt text); CREATE SCHEMA copies; $(insertions 1 20)"
  stopped_after_reading 20
  record_replication
  recorded_sql "$(insertions 21 40)"
  stopped_after_reading 40
  expect_stored '"former_columns"'
  dump_postgres --table 'copies.*' --table '*.highwater*' >>database.sql
}

# A snapshot is resumed at every 256th page, so the table has few rows in each.
make_postgres_snapshot() {
  start_recorded_postgres "CREATE TABLE events (id bigint PRIMARY KEY, padding text) WITH (fillfactor = 10);
    INSERT INTO events SELECT generate_series(1, 4000), repeat('x', 100)"
  stopped_at row.2000 --workers 1 --set 'inflight_bytes=1 KiB' --set inflight_epochs=1
  ! has_read 4000 || { echo "the snapshot was not interrupted: try again" >&2; exit 1; }
  record_replication
  # the test's table has another first row, which shows if the first page is read again
  sed -i 's/generate_series(1, 4000)/unnest(-1 || ARRAY(SELECT generate_series(2, 4000)))/' database.sql
}

# data/ has the server's binary log and its id. The cursor is behind the 20 rows of a transaction, and one more transaction follows.
make_mysql_changes() {
  local options=(--gtid-mode=ON --enforce-gtid-consistency)
  printf '%s\n' "${options[@]}" >options.txt
  start_server mysql "${options[@]}"
  use_address "$address/released"
  insert() { client mysql "$address" "INSERT INTO released.events VALUES $(seq -s , -f '(%g)' "$1" "$2")"; }
  client mysql "$address" 'CREATE DATABASE released' 'CREATE TABLE released.events (id bigint)'
  insert 1 20
  stopped_after 1 --workers 2
  client mysql "$address" 'FLUSH BINARY LOGS'
  insert 21 40
  stopped_after_reading 40
  insert 41 60
  client mysql "$address" 'FLUSH BINARY LOGS'
  mkdir data
  cp "$server"/data/{auto.cnf,binlog.0*} data
  (cd data && printf './%s\n' binlog.0* >binlog.index)
}

names=("$@")
[ $# -gt 0 ] || mapfile -t names < <(basename -s .sql "$here"/*.sql | grep -vx postgres_changes)
for name in "${names[@]}"; do
  enter "$here/$name.sql"
  "make_$name"
  cp "$here/$name.sql" p.sql
  pack "connectors/$name" .
done
