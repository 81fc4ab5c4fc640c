#!/bin/sh
# The first process of an engine's mount, PID, UTS, IPC and cgroup namespaces. It moves into a root file system in memory,
# so the engine uses its default paths and cannot reach the machine's own Docker socket or data.
#
#     init.sh HOST DEBIAN_ROOT LAB_DIRECTORY MOUNT_POINT
set -eu
[ $$ = 1 ] || { echo 'init.sh must be the first process of a PID namespace' >&2; exit 1; }

# /proc is still the machine's, so this is the PID that nsenter needs.
read -r pid _ </proc/self/stat
mount -t tmpfs -o mode=755 tmpfs "$4"
cd "$4"
cp -a "$2/etc" .
mkdir -p dev etc/docker old opt/bin proc root run sys tmp usr var/lib ".$3"
ln -s usr/bin usr/sbin usr/lib usr/lib64 .
ln -s ../run var/run
for name in iptables ip6tables iptables-save; do ln -s /usr/sbin/xtables-nft-multi "opt/bin/$name"; done
rm -f etc/resolv.conf
echo 'nameserver 10.1.0.254' >etc/resolv.conf
echo '127.0.0.1 localhost' >etc/hosts
echo 'root:x:0:0::/root:/bin/sh' >etc/passwd
printf 'root:x:0:\ndocker:x:999:\n' >etc/group

mount --bind -o ro "$2/usr" usr
mount --bind "$3" ".$3"
mount --rbind /dev dev
mount -t proc proc proc
mount -t sysfs sysfs sys
mount -t cgroup2 cgroup2 sys/fs/cgroup
# A cgroup that has processes cannot give controllers to the cgroups of containers.
mkdir sys/fs/cgroup/init
echo 1 >sys/fs/cgroup/init/cgroup.procs

# dockerd raises these limits, but they belong to the whole kernel. Files hide the real values.
for key in root_maxkeys root_maxbytes; do
  echo 25000000 >"run/$key"
  mount --bind "run/$key" "proc/sys/kernel/keys/$key"
done

usr/bin/busybox pivot_root . old
PATH=/usr/bin
busybox umount -l /old
busybox mount --make-rshared /
busybox hostname "$1"
echo "$pid"
# The shell reaps every process that it inherits.
while :; do
  sleep 86400 &
  wait
done
