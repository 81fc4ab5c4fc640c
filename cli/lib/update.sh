#!/bin/sh
# Updates the bundled libatomic, which Node.js needs and minimal hosts lack (cli/dpr). It copies the unmodified library
# of Debian 11, which works with every glibc that Node.js supports.
#   update.sh    run as root on Debian; needs mmdebstrap
set -eu

here=$(cd "$(dirname "$0")" && pwd)
tree=$(mktemp -d)
trap 'rm -rf "$tree"' EXIT
trap 'exit 1' HUP INT TERM
mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Created-By: Packages' | head -n 1)

mmdebstrap --quiet --variant=extract --architectures=amd64,arm64 --include=libatomic1,libatomic1:arm64 \
  --skip=essential/unlink --skip=cleanup \
  bullseye "$tree" "deb $mirror bullseye main"

for machine in x86_64 aarch64; do
  install -D -m 644 "$tree/usr/lib/$machine-linux-gnu/libatomic.so.1" "$here/$machine/libatomic.so.1"
done
version=$(dpkg-deb --field "$tree"/var/cache/apt/archives/libatomic1_*_amd64.deb Version)
{
  printf 'libatomic from GCC, as built by Debian. Copyright (C) Free Software Foundation, Inc.\n'
  printf 'Source code: https://snapshot.debian.org/package/gcc-10/%s/\n' "$version"
  printf 'It is licensed under the GNU GPL, version 3 or later, with the GCC Runtime Library Exception. Both follow.\n\n'
  sed -n '/^GCC RUNTIME LIBRARY EXCEPTION/,/^requirements of the license of GCC\./p' "$tree/usr/share/doc/gcc-10-base/copyright"
  echo
  cat /usr/share/common-licenses/GPL-3
} >"$here/LICENSE"
