#!/usr/bin/env bash
# Replays Wagtail's migrations under a mirror, after installing its packages into Cargo's target directory. `run.sh --help` lists the options.
set -euo pipefail
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
python=$("$here/../venv.sh" wagtail "$here/requirements.txt")
exec "$python" -uB "$here/main.py" "$@"
