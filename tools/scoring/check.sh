#!/usr/bin/env bash
# Packs the program $HIGHWATER into a wheel, installs that in a fresh virtual environment, and takes examples/scoring through its life.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
# OpenSearch may run as another user.
chmod 755 "$folder"
python3 -m venv "$folder/venv"
pip=("$folder/venv/bin/pip" -q --disable-pip-version-check)
strip -o "$folder/highwater" "$HIGHWATER"
HIGHWATER_PROGRAM=$folder/highwater "${pip[@]}" wheel --no-deps --wheel-dir "$folder" .
"${pip[@]}" install --no-compile "$folder"/*.whl pytest -r examples/scoring/requirements.txt \
  -c python/tests/requirements.txt -c tools/feeds/requirements.txt
rm "$folder/highwater" "$folder"/*.whl

# Each of the many Python processes would compile scikit-learn again.
unset PYTHONDONTWRITEBYTECODE PYTHONPATH HIGHWATER_PYTHON
cp -r examples/scoring "$folder/project"
"$folder/venv/bin/python" -u tools/scoring/main.py "$folder"
