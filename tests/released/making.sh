# Functions for the scripts that write the stores of a release. It takes their first two arguments: the program and its version.

program=$(realpath "${1:?the program}") version=${2:?its version}
shift 2
released=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
tools=$released/../../tools
work=$(mktemp -d /tmp/released.XXXXXX)
chmod 755 "$work"
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$work"' EXIT

# enter FILE: changes to a new folder that has FILE as p.sql
enter() {
  cd "$(mktemp -d "$work/XXX")"
  cp "$1" p.sql
}

# pack ARCHIVE FILE…
pack() {
  local archive=$released/$version/$1.tar.gz
  mkdir -p "$(dirname "$archive")"
  tar --sort=name --owner=0 --group=0 --numeric-owner -cf - "${@:2}" | gzip -9n >"$archive"
  echo "$version/$1: $(stat -c %s "$archive") bytes"
}

# expect_stored PATTERN…: fails unless the records and manifests below store/ have each of these texts
expect_stored() {
  local pattern
  for pattern; do
    grep -rqF --include '*.json' -e "$pattern" store || { echo "$PWD/store lacks $pattern" >&2; exit 1; }
  done
}

# A copy of a file has another inode and time of creation. The test needs the old ones to put the new ones in their place.
note_identities() { stat -c '%n %i-%.9W' in/* | sed -E 's/\.([0-9]{9})$/\1/' >identities.txt; }

# await COMMAND…: repeats it until it succeeds
await() {
  local deadline=$((SECONDS + 300))
  until "$@" >/dev/null 2>&1; do
    [ $SECONDS -lt $deadline ] || { echo "this never succeeded: $*" >&2; exit 1; }
    sleep 0.1
  done
}

run_arguments=(--no-progress --no-restart --log warn)

# run [ARGUMENT…]: runs p.sql to its end
run() { "$program" run p.sql "${run_arguments[@]}" "$@"; }

# killed_at PLACE[@VISIT] [ARGUMENT…]: runs p.sql until it kills itself there
killed_at() {
  local place=$1 code=0
  [[ $place == *@* ]] || place+=@1
  { HIGHWATER_FAIL=$place:kill "$program" run p.sql "${run_arguments[@]}" "${@:2}" 2>&3 || code=$?; } 3>&2 2>/dev/null
  [ $code = 137 ] || { echo "$PWD/p.sql ended with $code before $place" >&2; exit 1; }
}

# stopped_at PLACE [ARGUMENT…]: runs p.sql, and asks it to stop while it is paused there
stopped_at() {
  HIGHWATER_FAIL=$1@1:pause "$program" run p.sql "${run_arguments[@]}" "${@:2}" &
  await grep ') T ' /proc/$!/stat
  kill -TERM $!
  kill -CONT $!
  wait $! || wait $!
}

has_written() { [ "$(cat out/*/part-* | wc -l)" -ge "$1" ]; }

# stopped_after ROWS [ARGUMENT…]: runs p.sql until so many rows are below out/, and stops it with a checkpoint
stopped_after() {
  "$program" run p.sql "${run_arguments[@]}" "${@:2}" &
  await has_written "$1"
  kill $!
  wait $!
}

# Prints the rows below FOLDER/out, with their changes added up.
fold_rows() {
  (cd "$1/out" && jq -nc '[inputs | (input_filename | split("/")[0]) as $table
    | (if has("op") then [.before, -1], [.after, 1] else [., 1] end) | select(.[0]) | [[$table, .[0]], .[1]]]
    | group_by(.[0])[] | [.[0][0], (map(.[1]) | add)] | select(.[1] != 0)' -- */part-*)
}
