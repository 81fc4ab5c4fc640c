/**
 * The directories exist before the daemon first starts. They are created by systemd, a package or the operator's
 * script.
 */
import type { SetUp } from '../set-up.ts'

export default {
  what: 'another user owns the state and runtime directories',
  prepare: 'install -d -o 1000 -g 1000 -m 755 /var/lib/dpr /run/dpr',
  supervisor: 'loop',
} satisfies SetUp
