#!/usr/bin/env bash
# Compares the topics that the program $HIGHWATER writes with DuckDB's answers, over a small input.
set -euo pipefail
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
"$here/run.sh" "$HIGHWATER" --rows 20000 --runs 1 --workers 2 --no-flink --rate 200 --seconds 2
