#!/bin/sh
# Compiles each programs/*.bpf.c to an object file beside it. An object is rebuilt only if the source checksums in
# its .sum file have changed. The build is reproducible: the same sources and compiler give the same bytes anywhere.
# Also generates state/layout.generated.ts from layout.h.
#   compile.sh [DIRECTORY]    also copies the object files to DIRECTORY
set -eu

copies=${1:+$(cd "$1" && pwd)}
cd "$(dirname "$0")/programs"
# Debian keeps asm/types.h in a multiarch directory. Other distributions do not have or need that directory.
set -- -target bpf -mcpu=v3 -O2 -g -fdebug-compilation-dir=. -Wall -Wextra -Werror \
  -idirafter "/usr/include/$(uname -m)-linux-gnu"

for source in *.bpf.c; do
  object=${source%.c}.o
  if ! { [ -f "$object" ] && sha256sum -c "$object.sum" >/dev/null 2>&1; }; then
    files=$(clang "$@" -MM "$source" | sed 's/.*://; s/\\$//')
    clang "$@" -c "$source" -o "$object.new"
    # The kernel needs only BTF. Strip the debug and linker data, which is twice as large as the rest.
    llvm-objcopy --strip-debug --remove-section .rel.BTF.ext "$object.new"
    mv "$object.new" "$object"
    if [ "$source" = dpr.bpf.c ]; then
      awk -f ../layout.awk include/layout.h | clang "$@" -S -x c - -o layout.s
      sed -n 's/^[[:space:]]*# ts://p' layout.s >../state/layout.generated.ts
      rm layout.s
      files="$files ../layout.awk"
    fi
    # $files is unquoted on purpose, so that it splits into file names.
    # shellcheck disable=SC2086
    sha256sum ../compile.sh $files >"$object.sum"
  fi
  [ -z "$copies" ] || cp "$object" "$copies/"
done
