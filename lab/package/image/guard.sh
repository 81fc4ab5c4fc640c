#!/bin/sh
# Runs in a second container, and removes the steering filters if the daemon's container is killed, like ExecStopPost=
# in dpr.service. `docker kill` also kills the guard process, and no restart policy applies after it.
#
# entrypoint.sh holds the FIFO open while the daemon runs, and writes a line before it closes the FIFO.
set -eu
mkfifo -m 600 "$DPR_GUARD_FIFO" 2>/dev/null || [ -p "$DPR_GUARD_FIFO" ]
while :; do
  line=$(cat "$DPR_GUARD_FIFO")
  [ -z "$line" ] || continue
  echo "dpr: the daemon's container was killed; running dpr node open" >&2
  dpr node open
done
