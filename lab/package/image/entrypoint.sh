#!/bin/sh
# PID 1 of the container. Runs a command, forwards signals to it, and exits with its exit code.
#
# When PID 1 exits, the kernel kills all other processes of the container. If the daemon were PID 1, its guard
# (datapath/host/guard.ts) could not remove the steering filters after a crash. This script waits for the guard.

# The traps come first, because the kernel discards a signal for which PID 1 has no handler.
for signal in HUP INT TERM; do
  trap "interrupted=1; kill -s $signal \$! 2>/dev/null" "$signal"
done
"$@" &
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
exit "$code"
