/** The operator upgrades a host that was first installed with 579dabae, and then rolls back. */
import type { SetUp } from '../set-up.ts'
import rollback from './rollback.ts'

export default {
  ...rollback,
  what: 'a host that upgrades from 579dabae and rolls back',
  versions: ['579dabae', 'today', '579dabae'],
} satisfies SetUp
