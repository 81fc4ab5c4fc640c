/** The operator upgrades a host that was first installed with 158457e6, and then rolls back. */
import type { SetUp } from '../set-up.ts'
import rollback from './rollback.ts'

export default {
  ...rollback,
  what: 'a host that upgrades from 158457e6 and rolls back',
  versions: ['158457e6', 'today', '158457e6'],
} satisfies SetUp
