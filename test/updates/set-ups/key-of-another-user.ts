/**
 * The manual copies the key with `scp` as root. An operator without root login copies it as a normal user and then runs
 * `sudo mv`.
 */
import type { SetUp } from '../set-up.ts'

export default {
  what: 'cluster.key is owned by the user who copied it',
  prepare: 'chown 1000:1000 /etc/dpr/cluster.key',
} satisfies SetUp
