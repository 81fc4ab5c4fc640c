#!/bin/sh
# Runs a host in new namespaces that are removed when this process exits. Its root is an overlay with writes in memory.
#   host.sh NAME LAYERS FILES COMMAND...
# LAYERS is a colon-separated list of directories, top layer first. FILES is mounted at /mnt. COMMAND runs as PID 1.
set -eu

name=$1 layers=$2 files=$3
shift 3

mount --make-rprivate /
# Hidden in these namespaces only, and nothing else is read there.
memory=/sys
mount -t tmpfs -o mode=755 tmpfs "$memory"
mkdir "$memory/upper" "$memory/work" "$memory/root"
root=$memory/root
mount -t overlay -o "lowerdir=$layers,upperdir=$memory/upper,workdir=$memory/work" overlay "$root"
mount --bind "$files" "$root/mnt"
mount -t proc proc "$root/proc"
mount -t sysfs sysfs "$root/sys"
mount -t cgroup2 cgroup2 "$root/sys/fs/cgroup"
mount -t tmpfs -o mode=755 tmpfs "$root/run"
mount -t tmpfs -o mode=755 tmpfs "$root/dev"
mkdir "$root/dev/net" "$root/dev/pts"
for device in null zero full random urandom tty net/tun; do
  : >"$root/dev/$device"
  mount --bind "/dev/$device" "$root/dev/$device"
done
mount -t devpts -o newinstance,ptmxmode=0666 devpts "$root/dev/pts"
ln -s pts/ptmx "$root/dev/ptmx"

# Unless it was given a network: one segment with a client on it.
if ! ip link show eth0 >/dev/null 2>&1; then
  ip link set lo up
  ip link add eth0 type veth peer name eth1
  ip address add 10.1.0.1/24 dev eth0
  ip link set eth0 up
fi
hostname "$name"
echo "$name" >"$root/etc/hostname"
exec chroot "$root" env -i container=test PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin "$@"
