#!/usr/bin/env bash
# venv.sh NAME REQUIREMENTS: prints the path of a Python with these packages. They are installed into Cargo's target directory, once.
set -euo pipefail
home=$(realpath -m "${CARGO_TARGET_DIR:-$(dirname "${BASH_SOURCE[0]}")/../target}")/$1

if ! cmp -s "$2" "$home/requirements.txt"; then
  python3 -m venv --clear "$home" >&2 || { echo "Python's venv is missing: apt-get install -y python3-venv" >&2; exit 1; }
  "$home/bin/pip" install -q --disable-pip-version-check --only-binary :all: -r "$2" >&2
  cp "$2" "$home/requirements.txt"
fi
echo "$home/bin/python"
