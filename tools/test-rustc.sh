#!/usr/bin/env bash
# How `make test` compiles a crate of the workspace: with clippy, and with rustdoc's check of a library. Warnings are errors.
#
#   RUSTC_WORKSPACE_WRAPPER=$PWD/tools/test-rustc.sh cargo build --all-targets
#
# `cargo clippy` and `cargo doc` find the same, but cannot use a build: they go through all dependencies once more.
set -euo pipefail

# cargo's probes of the compiler, such as `rustc -vV`, have no --out-dir
[[ " $* " == *' --out-dir '* ]] || exec "$@"

flags=(--deny warnings)
if [[ " $* " != *' --crate-type lib '* ]]; then
  # Tests start programs thousands of times, and a position-independent executable has a million relocations at each start.
  [ "$(uname)" != Linux ] || flags+=(-C relocation-model=static)
  exec clippy-driver "$@" "${flags[@]}"
fi

# The runtime has the instances of timely's and differential's generics. A whole run of the tests repays optimizing it; a single test does not.
[ "$CARGO_CRATE_NAME" != highwater_runtime ] || flags+=(-C opt-level=1 -C codegen-units=1 -C debug-assertions=on)
clippy-driver "$@" "${flags[@]}"

shift
arguments=()
while [ $# -gt 0 ]; do
  case $1 in
    --emit=* | --json=*) ;;
    --out-dir | -C | -l) shift ;;
    *) arguments+=("$1") ;;
  esac
  shift
done
pages=$(mktemp -d)
trap 'rm -rf "$pages"' EXIT
rustdoc "${arguments[@]}" --deny warnings --out-dir "$pages"
