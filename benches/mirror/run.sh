#!/usr/bin/env bash
# Measures a mirror of many tables, and one of pgbench: `run.sh --help`.
set -euo pipefail
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
python=$("$here/../../tools/venv.sh" views "$here/../views/requirements.txt")
PYTHONPATH=$here/../everyday:$here/../views exec "$python" -uB "$here/main.py" "$@"
