#!/bin/sh
# `npm run demo`. The set-up needs the arguments too, because they decide which programs the demo uses.
set -eu
sh lab/setup.sh demo "$@"
exec ./cli/dpr lab demo "$@"
