#!/bin/sh
# npm runs this script on every install. It builds only in the temporary clone that npm creates to install DPR from a
# git repository. In that case, dist/ does not exist yet and npm was started in another directory.
set -eu
[ "${INIT_CWD:-$PWD}" = "$PWD" ] || [ ! -d node_modules/rolldown ] || npm run build
