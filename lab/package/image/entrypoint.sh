#!/bin/sh
# PID 1 of the container. Runs a command, forwards signals to it, and exits with its exit code.
#
# When PID 1 exits, the kernel kills all other processes of the container. If the daemon were PID 1, its guard
# (datapath/host/guard.ts) could not remove the steering filters after a crash. This script waits for the guard.
#
# Docker's restart policies `always` and `unless-stopped` ignore the exit code. Outside Kubernetes, the container
# therefore keeps running without a daemon after `dpr node stop`.

stopped_code=80
config=${DPR_CONFIG:-/etc/dpr/config.yaml}
fifo=${DPR_GUARD_FIFO:-}
is_daemon= is_ending=

# Does nothing on Kubernetes.
idle() { # MESSAGE
  [ -z "${KUBERNETES_SERVICE_HOST:-}" ] || return 0
  trap 'kill -s KILL $! 2>/dev/null; exit 0' INT TERM
  trap '' HUP
  [ -z "$is_ending" ] || return 0
  sleep 2147483647 &
  echo "dpr: $1" >&2
  wait $!
}

# The traps come first, because the kernel discards a signal for which PID 1 has no handler.
trap 'interrupted=1; kill -s HUP $! 2>/dev/null' HUP
trap 'interrupted=1 is_ending=1; kill -s TERM $! 2>/dev/null' TERM
# A terminal sends Ctrl-C to the command too, and a second SIGINT would cancel the daemon's drain.
trap 'interrupted=1 is_ending=1; [ -t 0 ] || kill -s INT $! 2>/dev/null' INT

# After a stop, an unsupervised daemon exits with 0. For a supervised one, 0 means a restart.
case "$* " in
  *' --help '* | *' -h '*) ;;
  *'dpr node start'*' --supervised '*) is_daemon=1 ;;
  *'dpr node start'*' --no-supervised '*) is_daemon=1 stopped_code=0 ;;
  *'dpr node start '*) is_daemon=1 && [ "${DPR_SUPERVISED:-${NOTIFY_SOCKET:-0}}" != 0 ] || stopped_code=0 ;;
esac
if [ "$*" = 'dpr node start' ] && [ ! -e "$config" ] && [ -e "$config.removed" ]; then
  idle 'this node was removed; to add it again, run dpr join and restart this container'
fi

# guard.sh reads the FIFO in another container.
exec 4>/dev/null
if [ -n "$is_daemon" ] && [ -n "$fifo" ]; then
  mkfifo -m 600 "$fifo" 2>/dev/null
  exec 4<>"$fifo"
fi

# The shell makes a background command ignore Ctrl-C and read /dev/null. Undo both.
! env --default-signal=INT sh -c : 2>/dev/null || set -- env --default-signal=INT,QUIT "$@"
exec 3<&0
[ -z "$is_ending" ] || exit 143
"$@" <&3 3<&- &
child=$!

# A trapped signal interrupts `wait`.
interrupted=1
while [ -n "$interrupted" ]; do
  interrupted=
  wait "$child"
  code=$?
done

# The guard's own timeouts add up to 15 s. Other orphans, such as wireguard-go, never exit by themselves.
ticks=300
while [ "$ticks" -gt 0 ] && cat /proc/[0-9]*/cmdline 2>/dev/null | tr '\0' '\n' | grep -qx 'dpr-guar[d]'; do
  sleep 0.1
  ticks=$((ticks - 1))
done
echo done >&4
exec 4>&-

[ "$code" != "$stopped_code" ] || idle 'this node is stopped; to start it again, restart this container'
exit "$code"
