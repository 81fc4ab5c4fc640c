/** A wg(8) wrapper with the restricted file access that AppArmor imposes on Ubuntu 25.04 and later. */
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'

/** Stand-in for wg that opens, of the files that have a path, only those below /etc/wireguard: /etc/apparmor.d/wg. */
const SCRIPT = `#!/bin/sh
for word; do
  case $before in
    private-key | preshared-key)
      path=$(readlink -f "$word")
      case $path in /etc/wireguard/*) ;; *) [ ! -e "$path" ] || { echo 'fopen: Permission denied' >&2; exit 1; } ;; esac
      ;;
  esac
  before=$word
done
PATH=\${PATH#*:} exec wg "$@"
`

/** Writes the stand-in into a directory, which is to be the first of a PATH. */
export function writeConfinedWg(directory: string): void {
  writeFileSync(join(directory, 'wg'), SCRIPT, { mode: 0o755 })
}
