#!/usr/bin/env bash
# Makes sure that what a target needs is there: installs it where it may, else names the command that does.
#
#   tools/need.sh build|quick|check|test|dist|kafka|drill|release
set -euo pipefail

# program:package of Debian; a library is called lib/ and its name in pkg-config
compile=(cc:build-essential c++:build-essential make:build-essential pkg-config:pkg-config lib/openssl:libssl-dev)
case ${1:-} in
  build) needed=("${compile[@]}") useful=() ;;
  quick) needed=("${compile[@]}" curl:curl python3:python3) useful=() ;;
  check) needed=("${compile[@]}" venv:python3-venv) useful=(npm:npm shellcheck:shellcheck) ;;
  test)
    needed=("${compile[@]}" curl:curl python3:python3)
    useful=(chromium:chromium ip:iproute2 kcat:kcat openssl:openssl postgres:postgresql redis-cli:redis-tools
      mariadbd:mariadb-server-core my_print_defaults:mariadb-client-core pgbouncer:pgbouncer) ;;
  dist) needed=("${compile[@]}" jq:jq strip:binutils) useful=() ;;
  kafka) needed=(java:openjdk-25-jre-headless mvn:maven) useful=() ;;
  drill) needed=(java:openjdk-25-jre-headless mvn:maven curl:curl openssl:openssl postgres:postgresql venv:python3-venv) useful=() ;;
  release)
    needed=("${compile[@]}" curl:curl git:git javac:openjdk-25-jdk-headless jq:jq kcat:kcat mvn:maven openssl:openssl perl:perl
      postgres:postgresql strip:binutils venv:python3-venv) useful=()
    command -v micromamba >/dev/null || { echo "micromamba is missing, which installs the S3 server: put it on PATH" >&2; exit 1; } ;;
  *) echo "need.sh: build, quick, check, test, dist, kafka, drill or release?" >&2; exit 2 ;;
esac

command -v cargo >/dev/null || { echo "Rust is missing: https://rustup.rs says how to install it" >&2; exit 1; }
if [[ $1 != @(build|dist|kafka) ]] && command -v python3 >/dev/null && ! python3 -c 'import sys; sys.exit(sys.version_info < (3, 14))'; then
  echo "python3 is $(python3 --version), but the tests and tools need Python 3.14: put that first on PATH" >&2
  exit 1
fi

missing() {
  local one
  for one in "$@"; do there "${one%%:*}" || echo "${one#*:}"; done | sort -u
}

there() {
  case $1 in
    lib/*) pkg-config --exists "${1#lib/}" 2>/dev/null ;;
    venv) python3 -c 'import ensurepip' 2>/dev/null ;;
    postgres) ls /usr/lib/postgresql/*/bin/initdb >/dev/null 2>&1 || command -v initdb >/dev/null ;;
    *) PATH=$PATH:/usr/sbin:/sbin command -v "$1" >/dev/null ;;
  esac
}

mapfile -t packages < <(missing "${needed[@]}" "${useful[@]}")
[ ${#packages[@]} -gt 0 ] || exit 0
if [ "$(id -u)" = 0 ] && command -v apt-get >/dev/null; then
  echo "installing ${packages[*]}" >&2
  { apt-get update -qq && DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends "${packages[@]}"; } >/dev/null || true
  mapfile -t packages < <(missing "${needed[@]}" "${useful[@]}")
  [ ${#packages[@]} -gt 0 ] || exit 0
fi
echo "missing: ${packages[*]}. On Debian: sudo apt-get install -y ${packages[*]}" >&2
[ -z "$(missing "${needed[@]}")" ]
