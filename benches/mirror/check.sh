#!/usr/bin/env bash
# Runs both measurements briefly with the program $HIGHWATER. They fail if a copy differs from its source.
set -euo pipefail
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
"$here/run.sh" "$HIGHWATER" --tables 20 --clients 1 --seconds 3
