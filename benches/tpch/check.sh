#!/usr/bin/env bash
# Compares the answers of the program $HIGHWATER with DuckDB's over a small input.
set -euo pipefail
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
"$here/run.sh" "$HIGHWATER" --scale 0.01 --runs 1 --workers 2
"$here/run.sh" "$HIGHWATER" --scale 0.01 --runs 1 --workers 2 --views
