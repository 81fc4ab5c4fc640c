#!/bin/sh
# Creates the system of fetch-debian.sh with nginx in a directory.
#   fetch-nginx.sh DIRECTORY
packages=systemd-sysv,iproute2,nftables,nginx,libnginx-mod-stream
exec sh "$(dirname "$0")/../../fetch-debian.sh" "$1" "$packages" bookworm minbase
