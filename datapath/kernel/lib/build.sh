#!/bin/sh
# Builds the bundled libbpf for hosts whose distribution has no libbpf or an old one (libbpf.ts). It compiles Debian's
# source package in a Debian 11 chroot, so the result works with glibc 2.31 and later. libelf and zlib come from the
# host, where iproute2 already depends on them.
#   build.sh    run as root on Debian; needs mmdebstrap and about 1.5 GB in TMPDIR
set -eu

here=$(cd "$(dirname "$0")" && pwd)
tree=$(mktemp -d)
trap 'rm -rf "$tree"' EXIT
trap 'exit 1' HUP INT TERM
mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Created-By: Packages' | head -n 1)

mmdebstrap --quiet --variant=minbase --architectures=amd64,arm64 --skip=cleanup/apt \
  --include=build-essential,crossbuild-essential-arm64,libelf-dev,zlib1g-dev,libelf-dev:arm64,zlib1g-dev:arm64 \
  bullseye "$tree" "deb $mirror bullseye main" "deb-src $mirror bookworm main"

chroot "$tree" sh -eu <<'INSIDE'
mkdir /build
cd /build
apt-get source -qq libbpf
cd libbpf-*/
for machine in x86_64 aarch64; do
  make -s -C src -j2 NO_PKG_CONFIG=1 CC="$machine-linux-gnu-gcc" CFLAGS='-O2 -fstack-protector-strong' \
    LDFLAGS='-Wl,-z,relro,-z,now' OBJDIR="/build/$machine" all
  "$machine-linux-gnu-strip" "/build/$machine/libbpf.so.1"
done
cp LICENSE.BSD-2-Clause /build/
dpkg-parsechangelog --show-field Version >/build/version
INSIDE

for machine in x86_64 aarch64; do
  cp "$tree/build/$machine/libbpf.so.1" "$here/libbpf-$machine.so.1"
  chmod 644 "$here/libbpf-$machine.so.1"
done
{
  printf 'libbpf %s (Debian), under the license that follows\n\n' "$(cat "$tree/build/version")"
  sed '1,/^License-Text:/d' "$tree/build/LICENSE.BSD-2-Clause" | sed '1{/^$/d}'
} >"$here/LICENSE"
