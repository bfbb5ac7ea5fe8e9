#!/usr/bin/env bash
# Compares the answers of the program $HIGHWATER with PostgreSQL's, over a small view.
set -euo pipefail
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
"$here/run.sh" "$HIGHWATER" --rows 20000 --runs 1
