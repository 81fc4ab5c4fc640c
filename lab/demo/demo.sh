#!/bin/sh
# `npm run demo`. The set-up needs the arguments too, because only `--anycast` needs a routing daemon.
set -eu
sh lab/setup.sh demo "$@"
exec ./cli/dpr lab demo "$@"
