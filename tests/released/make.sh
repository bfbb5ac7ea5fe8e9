#!/usr/bin/env bash
# Writes the stores of a release for tests/released.rs: make.sh PATH/OF/highwater VERSION
#
# stores/NAME.tar.gz is a run of pipelines/NAME.sql that was stopped half-way, whole/NAME.tar.gz what an undisturbed run writes.
set -euo pipefail
program=$(realpath "$1")
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
mkdir -p "$here/$2"/{stores,whole}
for file in "$here"/pipelines/*.sql; do
  name=$(basename "$file" .sql)
  work=$(mktemp -d)
  mkdir "$work"/{whole,half}
  cp "$file" "$work/whole/p.sql"
  cp "$file" "$work/half/p.sql"
  (cd "$work/whole" && "$program" run p.sql --no-progress --log warn)
  if grep -q "^SET 'tick' = '.* rows'" "$file"; then
    # a stop would cut an epoch short, and so move the ends of all later ones
    (cd "$work/half" && ! timeout --signal KILL 1.5 "$program" run p.sql --no-progress --log warn && sleep 1)
  else
    (cd "$work/half" && { "$program" run p.sql --no-progress --log warn & sleep 1.2; "$program" stop p.sql; wait; })
  fi
  tar -C "$work/whole" -czf "$here/$2/whole/$name.tar.gz" out
  tar -C "$work/half" -czf "$here/$2/stores/$name.tar.gz" .
  rm -rf "$work"
done
