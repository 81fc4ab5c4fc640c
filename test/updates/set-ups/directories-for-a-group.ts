/** Group-writable directories, as created with umask 002 or to give operators access. */
import type { SetUp } from '../set-up.ts'

export default {
  what: 'the state and runtime directories are group-writable',
  prepare: 'install -d -g adm -m 775 /var/lib/dpr /run/dpr',
  supervisor: 'loop',
} satisfies SetUp
