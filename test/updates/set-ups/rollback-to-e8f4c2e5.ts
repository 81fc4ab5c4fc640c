/** The operator upgrades a host that was first installed with e8f4c2e5, and then rolls back. */
import type { SetUp } from '../set-up.ts'
import rollback from './rollback.ts'

export default {
  ...rollback,
  what: 'a host that upgrades from e8f4c2e5 and rolls back',
  versions: ['e8f4c2e5', 'today', 'e8f4c2e5'],
} satisfies SetUp
