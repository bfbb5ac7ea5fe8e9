#!/usr/bin/env bash
# Measures the CPU time of each thread: `run.sh --help`. The jobs share their input with the everyday jobs.
set -euo pipefail
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
python=$("$here/../../tools/venv.sh" threads "$here/requirements.txt")
PYTHONPATH=$here/../everyday exec "$python" -uB "$here/main.py" --cache "${CARGO_TARGET_DIR:-$here/../../target}/everyday" "$@"
