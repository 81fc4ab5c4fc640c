#!/bin/sh
# npm runs this script on every install. It builds only in the temporary clone that npm creates to install DPR from a
# git repository. In that case, dist/ does not exist yet and npm was started in another directory.
set -eu
# npm 9 removes this link together with the package for the other architecture.
for node in node_modules/node-linux-*/bin/node; do
  [ ! -x "$node" ] || [ -e node_modules/.bin/node ] || ln -sf "../../$node" node_modules/.bin/node
done
[ "${INIT_CWD:-$PWD}" = "$PWD" ] || [ ! -d node_modules/rolldown ] || npm run build
