#!/usr/bin/env bash
# Writes the stores of a release for the tests of released things: make.sh PATH/OF/highwater VERSION [NAME…]
#
# VERSION/stores/NAME.tar.gz is a run of pipelines/NAME.sql that was killed or stopped half-way; some have a NAME.spilled.tar.gz with state on disk.
# whole/NAME.tar.gz is what an undisturbed run writes. An answer does not change, so only the first release with a pipeline has it.
# Without names it also writes the stores of connectors/make.sh and server/make.sh.
set -euo pipefail
source "$(dirname "${BASH_SOURCE[0]}")/making.sh"

# make_store NAME ARCHIVE
make_store() {
  enter "$released/pipelines/$1.sql"
  # Ticks of rows and a kill at a numbered commit give the same store on a machine of any speed. Few checkpoints keep it small,
  # but it takes more than nine until deltas are folded into a base.
  case $2 in
    endless) killed_at row.200 ;;
    written_at_least_once) stopped_after 50 ;;
    final) killed_at commit.recorded@2 --workers 2 ;;
    flink_event_time | flink_processing_time | ordered) killed_at commit.recorded@12 --workers 2 --set 'checkpoint_interval=2 epochs' ;;
    *) killed_at commit.recorded@2 --workers 2 --set 'checkpoint_interval=12 epochs' --set 'tick=10 rows' ;;
  esac
  pack "stores/$2" .
}

make_whole() {
  enter "$released/pipelines/$1.sql"
  local rows
  rows=$(sed -n 's/^-- It is stopped when it has written \([0-9]*\) rows.*/\1/p' p.sql)
  if [ -n "$rows" ]; then stopped_after "$rows"; else run; fi
  pack "whole/$1" out
}

names=("$@")
[ $# -gt 0 ] || mapfile -t names < <(basename -s .sql "$released"/pipelines/*.sql)
for name in "${names[@]}"; do
  compgen -G "$released/*/whole/$name.tar.gz" >/dev/null || make_whole "$name"
  make_store "$name" "$name"
  case $name in
    flink_processing_time | ordered | updating | windows) HIGHWATER_STATE_MEMORY=0 make_store "$name" "$name.spilled" ;;
  esac
done
if [ $# = 0 ]; then
  "$released/connectors/make.sh" "$program" "$version"
  "$released/server/make.sh" "$program" "$version"
fi
