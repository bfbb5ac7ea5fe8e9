#!/usr/bin/env bash
# Writes the stores of a release for the tests of released things: make.sh PATH/OF/highwater VERSION [NAME…]
#
# VERSION/stores/NAME.tar.gz is a run of pipelines/NAME.sql that was killed or stopped half-way. Some have variants: NAME.spilled has its state
# on disk, NAME.revisionN that of an earlier plan revision, and NAME.from_now has steps that began without a backfill.
# whole/NAME.tar.gz is what an undisturbed run writes. Only the first release with a pipeline has it, and one that has corrected its answer.
# Without names it also runs the scripts of connectors, server and python.
set -euo pipefail
# shellcheck source=tests/released/making.sh
source "$(dirname "${BASH_SOURCE[0]}")/making.sh"

# Prints 400 changes of 100 keys, with an event time.
changes() {
  jq -nc 'foreach range(400) as $n ({rows: {}};
    (($n * $n * 7 + $n * 3 + ($n / 9 | floor)) % 100 + 1) as $id | .before = .rows["\($id)"]
    | .after = (if .before and $n % 4 == 0 then null else {id: $id, v: ($n * 13 % 47), at: (1767225600000 + $n * 50)} end)
    | .rows["\($id)"] = .after;
    {op: (if .before == null then "c" elif .after then "u" else "d" end), before, after})'
}

# Prints 400 records. The field `unknown` has values only after the first 20.
events() {
  jq -nc 'range(1; 401) | {id: ., unknown: (if . <= 20 then null else [., "text \(.)", {n: .}][. % 3] end), mixed: [., "\(.)"][. % 2],
    at: "2026-01-01T10:00:0\(. % 10)+0\(. % 3):00", cart: {"\(1000 + .)": (. % 5)}}'
}

# prepare NAME: enters a folder with the pipeline and its input
prepare() {
  enter "$released/pipelines/$1.sql"
  case $1 in
    change_streams) mkdir in && changes >in/changes.jsonl && note_identities ;;
    inferred) mkdir in && events >in/events.jsonl && note_identities ;;
  esac
}

# add_queries [ARGUMENT…]: runs the first and the second version of p.sql for a while, and leaves the third
add_queries() {
  local full=$released/pipelines/backfilled.sql pace=(--workers 2 --set 'checkpoint_interval=6 epochs' --set 'tick=10 rows')
  sed '/^-- second version/,$d' "$full" >p.sql
  killed_at commit.recorded@2 "${pace[@]}"
  sed '/^-- third version/,$d' "$full" >p.sql
  killed_at commit.recorded@2 "${pace[@]}" "$@"
  cp "$full" p.sql
}

# make_store NAME[.VARIANT] [ARGUMENT…]
make_store() {
  prepare "${1%.*}"
  # Ticks of rows and a kill at a numbered commit give the same store on a machine of any speed. Few checkpoints keep it small,
  # but it takes more than nine until deltas are folded into a base.
  case $1 in
    aggregates) killed_at commit.recorded@2 --workers 2 --set 'checkpoint_interval=1 epochs' --set 'tick=24 rows' ;;
    backfilled*) add_queries "${@:2}" ;;
    endless) killed_at row.200 ;;
    written_at_least_once) stopped_after 50 ;;
    final) killed_at commit.recorded@2 --workers 2 ;;
    flink_event_time | flink_processing_time | ordered) killed_at commit.recorded@12 --workers 2 --set 'checkpoint_interval=2 epochs' ;;
    *) killed_at commit.recorded@2 --workers 2 --set 'checkpoint_interval=12 epochs' --set 'tick=10 rows' "${@:2}" ;;
  esac
  case $1 in
    inferred) expect_stored '"unknown","type":"Variant"' '"mixed","type":"Variant"' '"cart","type":"Map"' '"at","type":"Timestamp(µs, \"' ;;
    indexed) expect_stored '"version":3' '"projection"' '"join_orders"' '"open_windows"' '"drop_closed"' '"temporal_filter"' ;;
    indexed.spilled) expect_stored ' (index ' ;;
  esac
  pack "stores/$1" .
}

make_whole() {
  prepare "$1"
  local rows first
  rows=$(sed -n 's/^-- It is stopped when it has written \([0-9]*\) rows.*/\1/p' p.sql)
  if [ -n "$rows" ]; then stopped_after "$rows"; else run --workers 2; fi
  rm -f "$released/$version/whole/$1.tar.gz"
  while read -r first; do
    [ -e "$released/$first/whole/$1.tar.gz" ] || continue
    mkdir first
    tar -xzf "$released/$first/whole/$1.tar.gz" -C first
    [ "$(fold_rows first)" != "$(fold_rows .)" ] || return 0
    echo "the answer of $1 is not that of $first: make sure that this is a correction" >&2
    break
  done <"$released/releases.txt"
  pack "whole/$1" out
}

# unedited.tar.gz is stopped, and so has the record that its definition has worked.
if [ "$*" = unedited ]; then
  enter "$released/unedited.sql"
  stopped_at row.100
  pack unedited .
  exit
fi

names=("$@")
[ $# -gt 0 ] || mapfile -t names < <(basename -s .sql "$released"/pipelines/*.sql)
for name in "${names[@]}"; do
  make_whole "$name"
  make_store "$name"
  case $name in
    arrival | change_streams | corrected | expiring | flink_* | indexed | ordered | updating | windows) HIGHWATER_STATE_MEMORY=0 make_store "$name.spilled" ;;
    backfilled) make_store "$name.from_now" --from-now ;;
  esac
done
if [ $# = 0 ]; then
  for part in connectors server python; do "$released/$part/make.sh" "$program" "$version"; done
  "$released/server/project.sh" "$program" "$version"
fi
