#!/bin/sh
# Creates an overlay layer for Debian 12 hosts with iptables and WireGuard. Does nothing if the directory exists.
#   fetch-tools.sh DIRECTORY
set -eu

directory=$1
[ ! -d "$directory" ] || exit 0

mkdir -p "$(dirname "$directory")"
work=$(mktemp -d "$directory-XXXXXX")
trap 'rm -rf "$work"' EXIT
trap 'exit 1' HUP INT TERM
mkdir "$work/root" "$work/packages"
(
  cd "$work/packages"
  # Each names its libraries, but for those that iproute2 and nftables need, too.
  apt-get download -qq -o APT::Sandbox::User=root iptables libip4tc2 libip6tc2 libnetfilter-conntrack3 libnfnetlink0 wireguard-go wireguard-tools >/dev/null
  for package in *.deb; do dpkg-deb -x "$package" "$work/root"; done
)
# On the host it is a link to usr/lib.
cp -r "$work/root/lib/." "$work/root/usr/lib/"
rm -r "$work/root/lib"
# As update-alternatives would choose.
ln -s iptables-nft "$work/root/usr/sbin/iptables"
chmod 755 "$work/root"
mv -T "$work/root" "$directory" 2>/dev/null || [ -d "$directory" ]
