#!/usr/bin/env bash
# Lints the Python of the product, packs the program $HIGHWATER into a wheel, and tests that in a virtual environment outside the checkout.
# Arguments go to pytest.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
python=$(tools/python.sh)
worker=crates/functions/src/python/worker

"$python" -m ruff format --no-cache --check python {examples,benches}/python benches/lake "$worker"
"$python" -m ruff check --no-cache python {examples,benches}/python benches/lake "$worker"
mypy=("$python" -m mypy --strict --ignore-missing-imports --allow-subclassing-any --cache-dir /dev/null)
"${mypy[@]}" python/highwater_sql python/build_hook.py "$worker" examples/python/{fraud,topics}.py benches/python/*.py
# apart, since both benchmarks have a module `main`
"${mypy[@]}" benches/lake/main.py

folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
strip -o "$folder/highwater" "$HIGHWATER"
python3 -m venv "$folder/venv"
pip=("$folder/venv/bin/pip" -q --disable-pip-version-check)
HIGHWATER_PROGRAM=$folder/highwater "${pip[@]}" wheel --no-deps --wheel-dir "$folder" .
"${pip[@]}" install "$folder"/*.whl --no-compile -r python/tests/requirements.txt
"$folder/venv/bin/python" -B -m pytest -q -p no:cacheprovider --basetemp "$folder/tests" -n 2 python/tests examples/python "$@"
