#!/bin/sh
# Runs FRR like a system service in the current network namespace, with the configuration from standard input. All FRR
# daemons exit with this process.
#   frr.sh [ROOT]     ROOT contains the FRR files of another Debian release
set -eu

root=${1:-}
if [ -z "${FRR_ALONE:-}" ]; then
  FRR_ALONE=yes exec unshare --mount --pid --fork --kill-child --mount-proc sh "$0" "$@"
fi

# What it writes is in memory, and seen by nobody else.
for directory in /run /etc/frr /var/lib /var/tmp; do mount -t tmpfs -o mode=755 tmpfs "$directory"; done
mkdir -m 777 /run/frr /var/lib/frr /var/tmp/frr
: >/etc/frr/vtysh.conf
cat >/etc/frr/frr.conf

run() {
  program=$1
  shift
  if [ -z "$root" ]; then "$program" "$@"; else
    set -- "$root$program" "$@"
    libraries=$(echo "$root"/usr/lib/*-linux-gnu)
    "$(echo "$root"/usr/lib*/ld-linux-*.so.?)" --library-path "$libraries/frr:$libraries" "$@"
  fi
}

for name in mgmtd zebra bfdd bgpd; do
  [ ! -x "$root/usr/lib/frr/$name" ] || run "/usr/lib/frr/$name" -d -P 0 --log stdout
done
run /usr/bin/vtysh -b
echo configured
exec sleep infinity
