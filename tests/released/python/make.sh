#!/usr/bin/env bash
# Writes the stores of python/tests/test_released.py: make.sh PATH/OF/highwater VERSION
#
# VERSION/python/state.tar.gz is a run of state.sql that was killed half-way, with the output of an undisturbed run in whole/.
# state.spilled.tar.gz has its state on disk. tables.tar.gz is a run of tables.sql whose sink has a batch that the store does not know of.
# HIGHWATER_PYTHON must name an interpreter with pyarrow.
set -euo pipefail
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
# shellcheck source=tests/released/making.sh
source "$here/../making.sh"

enter "$here/state.sql"
echo new >label.txt
run --workers 1
whole=$PWD/out

make_store() {
  enter "$here/state.sql"
  echo old >label.txt
  killed_at commit.recorded@2 --workers 2 --set 'checkpoint_interval=12 epochs' --set 'tick=10 rows'
  echo new >label.txt
  cp -r "$whole" whole
  pack "python/$1" .
}

make_store state
HIGHWATER_STATE_MEMORY=0 make_store state.spilled

enter "$here/tables.sql"
cp "$here/tables.py" .
touch slow
killed_at publish.flushed@4 --workers 2
rm -rf slow __pycache__
expect_stored next
pack python/tables .
