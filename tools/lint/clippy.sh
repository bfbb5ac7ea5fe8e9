#!/usr/bin/env bash
# As cargo's RUSTC_WORKSPACE_WRAPPER, this lints our crates while it compiles them. The Makefile sets it with LINT=while-building.
exec clippy-driver "$@" -D warnings
