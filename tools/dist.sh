#!/usr/bin/env bash
# Makes what nobody should have to build: dist/highwater-VERSION-TARGET.tar.gz with the program, completions, manual and licences, and
# its checksum. OpenSSL is inside, so that the program runs on a Debian on which nothing was installed.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

built=${CARGO_TARGET_DIR:-target}/release/highwater
target=$(rustc -vV | sed -n 's/^host: //p')
version=$(cargo metadata --locked --no-deps --format-version 1 | jq -r '.packages[] | select(.name == "highwater") | .version')
name=highwater-$version-$target
folder=dist/$name

cargo build --locked --release --bin highwater --features vendored-openssl

rm -rf "$folder"
mkdir -p "$folder"/{completions,man}
strip -o "$folder/highwater" "$built"
# dpkg itself needs zlib, so every Debian has it
others=$(ldd "$folder/highwater" | grep -vE 'linux-vdso|ld-linux|lib(c|m|z|gcc_s|dl|rt|pthread)\.so' || true)
[ -z "$others" ] || { printf 'the program needs libraries that a bare system may not have:\n%s\n' "$others" >&2; exit 1; }
for shell in bash zsh fish; do "$folder/highwater" dev completions "$shell" >"$folder/completions/highwater.$shell"; done
"$folder/highwater" dev man "$folder/man"
cp LICENSE README.md "$folder"

# The licences of all crates that are in the program, and of the C libraries that some of them bring. Equal texts stand once.
licences() {
  local crate path file sum
  declare -A seen
  cargo metadata --locked --features vendored-openssl --format-version 1 --filter-platform "$target" |
    jq -r '.packages[] | "\(.name) v\(.version)\t\(.license // "see its text")\t\(.manifest_path)"' | sort >"$folder/.crates"
  cargo tree --locked -e normal --prefix none --format '{p}' --features vendored-openssl | cut -d' ' -f1,2 | sort -u >"$folder/.inside"
  grep -qx 'openssl-src .*' "$folder/.inside" || grep -o '^openssl-src v[^	]*' "$folder/.crates" >>"$folder/.inside" || true
  while IFS=$'\t' read -r crate licence path; do
    grep -qxF "$crate" "$folder/.inside" || continue
    [[ $path != "$PWD"/* ]] || continue
    printf '\n== %s: %s\n' "$crate" "$licence"
    while IFS= read -r file; do
      sum=$(sha256sum <"$file")
      if [ -n "${seen[$sum]:-}" ]; then
        printf 'text as of %s\n' "${seen[$sum]}"
      else
        seen[$sum]="$crate, $(basename "$file")"
        printf -- '-- %s\n' "$(basename "$file")"
        cat "$file"
      fi
    done < <(find "$(dirname "$path")" -maxdepth 2 -type f \( -iname 'licen[sc]e*' -o -iname 'copying*' -o -iname 'notice*' \) ! -name '*.rs' | sort)
  done <"$folder/.crates"
  rm "$folder/.crates" "$folder/.inside"
}
licences >"$folder/THIRD-PARTY-LICENCES.txt"

# the same files give the same archive; an image is built without the repository's history
time=${SOURCE_DATE_EPOCH:-$(git log -1 --format=%ct 2>/dev/null || echo 0)}
tar --sort=name --owner=0 --group=0 --numeric-owner --mtime="@$time" -C dist -cf - "$name" | gzip -n9 >"dist/$name.tar.gz"
(cd dist && sha256sum "$name.tar.gz" >"$name.tar.gz.sha256")
rm -r "$folder"
ls -l "dist/$name.tar.gz" | awk '{ printf "%s: %.0f MB\n", $NF, $5 / 1e6 }'
