#!/usr/bin/env bash
# Measures the pauses of a pipeline during changes and failures: `run.sh --help`. The servers and the bucket are those of the drill.
set -euo pipefail
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
tools=$here/../../tools
python=$("$tools/venv.sh" drill "$tools/drill/requirements.txt")
PYTHONPATH=$tools/drill:$here/../everyday exec "$python" -uB "$here/main.py" "$@"
