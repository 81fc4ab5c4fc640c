#!/bin/sh
# Builds the Debian package of an earlier commit for this machine, from that commit's sources and npm packages. Does
# nothing if the file exists.
#   fetch-package.sh COMMIT FILE
set -eu

commit=$1 file=$2
[ ! -f "$file" ] || exit 0

mkdir -p "$(dirname "$file")"
work=$(mktemp -d "$file-XXXXXX")
trap 'rm -rf "$work"' EXIT
trap 'exit 1' HUP INT TERM
git clone --quiet --shared --no-checkout "$(git rev-parse --show-toplevel)" "$work/clone"
cd "$work/clone"
git checkout --quiet --detach "$commit"
npm ci --ignore-scripts --no-progress --loglevel=error >/dev/null
# The Node that it brings along.
PATH=$PWD/node_modules/.bin:$PATH
node lab/package/main.ts --fast --machine "$(node -p process.arch)" --out "$work/packages" >/dev/null
mv "$work"/packages/*.deb "$file"
