#!/bin/sh
# The machine of systemd.test.ts. As PID 1, this script hands over to systemd, which runs it again as a unit. It then
# prints its findings as lines of "name: value".
if [ $$ = 1 ]; then
  ln -s /busybox /sbin/modprobe
  ln -s /dpr/cli/dpr /usr/local/bin/dpr
  exec /lib/systemd/systemd --show-status=0 --unit=findings.service
fi
set -eu
exec >/dev/ttyS1 2>&1
trap 'journalctl -u dpr -n 40 --no-pager >/dev/console; systemctl poweroff -ff' EXIT

until_true() { for _ in $(seq 120); do ! eval "$1" || return 0; sleep 1; done; echo "never: $1"; exit 1; }
show() { systemctl show --value -p "$1" dpr; }
cgroup=/sys/fs/cgroup/system.slice/dpr.service
settings() { echo "$1: $(cat $cgroup/cpu.weight $cgroup/memory.swap.max | xargs) $(show OOMPolicy) $(show ManagedOOMPreference)"; }

modprobe -a tun veth
ip link add eth0 up type veth peer eth1
ip link set eth1 up
ip address add 10.1.0.1/24 dev eth0
mkdir -p /etc/dpr
# Prints the OOM score, the nice value and the scheduling policy of a process.
cat >/etc/dpr/values <<'END'
#!/bin/sh
echo $(cat /proc/$1/oom_score_adj; cut -d ' ' -f 19,41 /proc/$1/stat)
END
cat >/etc/dpr/program <<'END'
#!/bin/sh
/etc/dpr/values $$ >/run/$DPR_HOOK.new && mv /run/$DPR_HOOK.new /run/$DPR_HOOK
! rm /run/hog 2>/dev/null || { tail /dev/zero; echo $? >/run/hog-ended; }
END
chmod 755 /etc/dpr/values /etc/dpr/program
umask 077
printf '/key/swarm/psk/1.0.0/\n/base16/\n%064d\n' 51 >/etc/dpr/cluster.key
cat >/etc/dpr/config.yaml <<'END'
name: h1
nodeAddress: 10.1.0.1
published: [10.1.0.101]
publishedRanges: [10.1.0.96/28]
gossip: { mdns: false }
hooks: { notifyMaster: /etc/dpr/program }
services:
  - { protocol: tcp, port: 80, check: { type: program, command: /etc/dpr/program, intervalMs: 10000, timeoutMs: 10000 } }
END
umask 022

grep -vE '^(OOM|ManagedOOM|MemorySwap|CPUWeight)' /dpr/docs/dpr.service >/etc/systemd/system/dpr.service
systemctl start dpr
until_true '[ "$(show OOMScoreAdjust)" != 0 ]'
settings 'old unit'
echo "old unit's next OOM score: $(show OOMScoreAdjust)"

systemctl stop dpr
rm -rf /etc/systemd/system/dpr.service.d /run/check /run/notify*
cp /dpr/docs/dpr.service /etc/systemd/system/
systemctl daemon-reload
systemctl start dpr
daemon=$(show MainPID)
settings unit
echo "drop-ins: $(show DropInPaths)"
echo "daemon: $(/etc/dpr/values "$daemon")"
echo "guard: $(/etc/dpr/values "$(grep -l 'dpr-guar[d]' /proc/[0-9]*/cmdline | cut -d / -f 3)")"
until_true '[ -e /run/check ] && ls /run/notify*[!w] >/dev/null 2>&1'
echo "check: $(cat /run/check)"
echo "hook: $(cat /run/notify*[!w])"
# The executable has about 100 MB.
until_true "grep -qE '^VmLck:\s+[0-9]{5,} kB' /proc/$daemon/status"
echo 'code: locked'

slice=/sys/fs/cgroup/system.slice
systemctl set-property --runtime system.slice MemoryMax=$(($(cat $slice/memory.current) + (150 << 20)))
# Each worker is far smaller than the daemon.
systemd-run -q --unit workers -p OOMPolicy=continue sh -c \
  'for i in $(seq 16); do dd if=/dev/zero bs=20M count=1 | sleep 999 & sleep 0.2; done; touch /run/workers; wait'
until_true '[ -e /run/workers ]'
echo "killed workers: $(sed -n 's/^oom_kill //p' $slice/workers.service/memory.events)"
systemctl stop workers
echo "same daemon after the workers: $([ "$(show MainPID)" = "$daemon" ] && show ActiveState)"

touch /run/hog
until_true '[ -s /run/hog-ended ] || [ "$(show MainPID)" != "$daemon" ]'
rm -f /run/check
until_true '[ -e /run/check ]'
echo "killed checks: $(sed -n 's/^oom_kill //p' $cgroup/memory.events)"
echo "same daemon after the check: $([ "$(show MainPID)" = "$daemon" ] && show ActiveState)"
