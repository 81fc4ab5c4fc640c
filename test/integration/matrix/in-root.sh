#!/bin/sh
# Runs a script in a throwaway overlay of unpacked Debian packages. Start it in new mount and PID namespaces, inside a lab
# host's network namespace. The script sees the directory SCRATCH as /scratch.
#
#   in-root.sh ROOT SCRATCH SCRIPT
set -eu
root=$1 scratch=$2 script=$3
[ $$ = 1 ] && [ -n "$(ip netns identify)" ] || { echo 'in-root.sh: not in private namespaces' >&2; exit 1; }

mkdir -p "$scratch/layers" "$root.pycache"
mount -t tmpfs layers "$scratch/layers"
cd "$scratch/layers"
mkdir upper work merged
mount -t overlay root -o "lowerdir=$root,upperdir=upper,workdir=work" merged
cd merged
mkdir scratch pycache
mount --bind "$scratch" scratch
mount --bind "$root.pycache" pycache
mount -t proc proc proc
for device in null urandom; do touch "dev/$device"; mount --bind "/dev/$device" "dev/$device"; done

# What the packages' installation scripts would do.
printf '%s::/:/bin/sh\n' root:x:0:0 messagebus:x:100:100 polkitd:x:101:100 systemd-network:x:102:100 >etc/passwd
printf 'root:x:0:\nmessagebus:x:100:\n' >etc/group
echo 0123456789abcdef0123456789abcdef >etc/machine-id
for tool in iptables ip6tables; do
  for suffix in '' -save -restore; do ln -sf xtables-nft-multi "usr/sbin/$tool$suffix"; done
done
exec chroot . env -i PATH=/usr/sbin:/usr/bin PYTHONPYCACHEPREFIX=/pycache sh -ec "$script"
