#!/usr/bin/env bash
# Runs the queries of TPC-H beside DuckDB: `run.sh --help`. The data is kept in the folder `tpch-data` of Cargo's target.
set -euo pipefail
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
python=$("$here/../../tools/venv.sh" tpch "$here/requirements.txt")
PYTHONPATH=$here/../everyday exec "$python" -uB "$here/main.py" --cache "${CARGO_TARGET_DIR:-$here/../../target}/tpch-data" "$@"
