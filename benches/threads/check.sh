#!/usr/bin/env bash
# Compares the results that the program $HIGHWATER has on four workers with those on one, over a small input.
set -euo pipefail
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
"$here/run.sh" "$HIGHWATER" --rows 20000 --epoch 3200 --workers 4
