#!/usr/bin/env bash
# Fills a folder with the files of the container image: the program, its libraries, licences, and public certificate authorities.
#
#   deploy/rootfs.sh UNPACKED FOLDER     UNPACKED: the folder in the archive of `make dist`
set -euo pipefail
program=$1/highwater root=$2

install -D "$program" "$root/usr/local/bin/highwater"
install -D -m 644 -t "$root/usr/local/share/doc/highwater" "$1"/{LICENSE,THIRD-PARTY-LICENCES.txt}
ldd "$program" | grep -o '/[^ ]*' | xargs cp --parents --dereference -t "$root" /etc/ssl/certs/ca-certificates.crt
echo 'highwater:x:65532:65532::/var/lib/highwater:/nonexistent' >"$root/etc/passwd"
install -d -m 1777 "$root/tmp"
install -d -o 65532 -g 65532 "$root"/{data,store,var/lib/highwater}
# A default store would vanish with its container, so `highwater run` has to ask for one.
install -d -m 555 "$root/var/lib/highwater/runs"
