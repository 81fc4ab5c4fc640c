#!/bin/sh
# Creates a minimal Debian 12 root file system with systemd in a directory.
#   fetch-debian.sh DIRECTORY
exec sh "$(dirname "$0")/../../fetch-debian.sh" "$1" systemd-sysv,iproute2,nftables bookworm minbase
