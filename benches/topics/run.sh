#!/usr/bin/env bash
# Runs the jobs from topic to topic: `run.sh --help`. They share their input and their copy of Flink with the everyday jobs.
set -euo pipefail
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
python=$("$here/../../tools/venv.sh" topics "$here/requirements.txt")
PYTHONPATH=$here/../everyday exec "$python" -uB "$here/main.py" --cache "${CARGO_TARGET_DIR:-$here/../../target}/everyday" "$@"
