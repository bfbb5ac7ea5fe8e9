#!/usr/bin/env bash
# Runs queries of a materialized view beside PostgreSQL: `run.sh --help`.
set -euo pipefail
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
python=$("$here/../../tools/venv.sh" views "$here/requirements.txt")
PYTHONPATH=$here/../everyday exec "$python" -uB "$here/main.py" "$@"
