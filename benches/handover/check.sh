#!/usr/bin/env bash
# Takes the program $HIGHWATER through all events with a small state, and checks that no probe is lost or doubled.
set -euo pipefail
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
"$here/run.sh" "$HIGHWATER" --keys 20000
