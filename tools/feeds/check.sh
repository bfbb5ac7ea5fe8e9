#!/usr/bin/env bash
# Runs the slow tests of sources and sinks in Python, with the program $HIGHWATER packed into a wheel. Arguments go to pytest.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."
python=$(tools/venv.sh feeds tools/feeds/requirements.txt)
pip=("$python" -m pip -q --disable-pip-version-check)

folder=$(mktemp -d)
trap 'rm -rf "$folder"; "${pip[@]}" uninstall --yes highwater-sql' EXIT
strip -o "$folder/highwater" "$HIGHWATER"
HIGHWATER_PROGRAM=$folder/highwater "${pip[@]}" install --no-deps .
"$python" -B -m pytest -q -p no:cacheprovider -o pythonpath=python/tests -p conftest --basetemp "$folder/tests" tools/feeds "$@"
