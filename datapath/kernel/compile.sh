#!/bin/sh
# Compiles each programs/*.bpf.c to an object file beside it. An object is rebuilt only if the source checksums in
# its .sum file have changed. The build is reproducible: the same sources and compiler give the same bytes anywhere.
# Also generates the TypeScript constants and offsets from the layout headers.
#   compile.sh [DIRECTORY]    also copies the object files to DIRECTORY
set -eu

copies=${1:+$(cd "$1" && pwd)}
cd "$(dirname "$0")/programs"
# Debian keeps asm/types.h in a multiarch directory. Other distributions do not have or need that directory.
set -- -target bpf -mcpu=v3 -O2 -g -fdebug-compilation-dir=. -Wall -Wextra -Werror \
  -idirafter "/usr/include/$(uname -m)-linux-gnu"

# generate HEADER OUTPUT CLANG_OPTION...
generate() (
  header=$1 output=$2
  shift 2
  assembly=$(awk -v header="$header" -f ../layout.awk "include/$header" | clang "$@" -S -x c - -o -)
  printf '%s\n' "$assembly" | sed -n 's/^[[:space:]]*# ts://p' >"$output"
)

for source in *.bpf.c; do
  object=${source%.c}.o
  if ! { [ -f "$object" ] && sha256sum -c "$object.sum" >/dev/null 2>&1; }; then
    files=$(clang "$@" -MM "$source" | sed 's/.*://; s/\\$//')
    clang "$@" -c "$source" -o "$object.new"
    # The kernel needs only BTF. Strip the debug and linker data, which is twice as large as the rest.
    llvm-objcopy --strip-debug --remove-section .rel.BTF.ext "$object.new"
    mv "$object.new" "$object"
    if [ "$source" = dpr.bpf.c ]; then
      generate layout.h ../state/layout.generated.ts "$@"
      generate handshakes-layout.h ../../rules/handshakes-layout.generated.ts "$@"
      generate responder-layout.h ../state/responder-layout.generated.ts "$@"
      generate filters-layout.h ../filters-layout.generated.ts "$@"
      generate probes-layout.h ../../packet/probes-layout.generated.ts "$@"
      generate delivery-layout.h ../../delivery/layout.generated.ts "$@"
      generate requests-layout.h ../../requests/layout.generated.ts "$@"
      files="$files ../layout.awk"
    elif [ "$source" = fallback.bpf.c ]; then
      generate fallback-layout.h ../fallback-layout.generated.ts "$@"
      files="$files ../layout.awk"
    fi
    # $files is unquoted on purpose, so that it splits into file names.
    # shellcheck disable=SC2086
    sha256sum ../compile.sh $files >"$object.sum"
  fi
  [ -z "$copies" ] || cp "$object" "$copies/"
done
