#!/usr/bin/env bash
# Runs the drill, after installing its Python packages into Cargo's target directory. `run.sh --help` lists the options.
set -euo pipefail
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
python=$("$here/../venv.sh" drill "$here/requirements.txt")
exec "$python" -uB "$here/main.py" "$@"
