#!/bin/sh
# `npm run package`. The set-up needs the arguments too, to install only the tools for the named artifacts.
set -eu
sh lab/setup.sh package "$@"
exec node --disable-warning=ExperimentalWarning lab/package/main.ts "$@"
