/** Group-writable directories, as created with umask 002 or to give operators access. */
import type { SetUp } from '../set-up.ts'

export default {
  what: 'the state and runtime directories are group-writable',
  // 5e6e38d does not start with such a directory.
  versions: ['501e46e', 'today'],
  prepare: 'install -d -g adm -m 775 /var/lib/dpr /run/dpr',
  supervisor: 'loop',
} satisfies SetUp
