#!/bin/sh
# Creates an overlay layer with DPR installed as the manual of 0.4.0 describes for a checkout. Does nothing if the directory exists.
#   fetch-released.sh DIRECTORY
set -eu

directory=$1
[ ! -d "$directory" ] || exit 0

mkdir -p "$(dirname "$directory")"
work=$(mktemp -d "$directory-XXXXXX")
trap 'rm -rf "$work"' EXIT
trap 'exit 1' HUP INT TERM
clone=$work/root/opt/dpr
mkdir -p "$clone" "$work/root/usr/local/bin" "$work/root/etc/systemd/system"
git archive 579dabae | tar -x -C "$clone"
(cd "$clone" && npm ci --omit=dev --no-progress --loglevel=error >/dev/null)
ln -s /opt/dpr/cli/dpr "$work/root/usr/local/bin/dpr"
cp "$clone"/docs/*.service "$work/root/etc/systemd/system/"
chmod 755 "$work/root"
# Somebody else may have been quicker.
mv -T "$work/root" "$directory" 2>/dev/null || [ -d "$directory" ]
