/** The operator upgrades a host that was first installed with 396f6c9a, and then rolls back. */
import type { SetUp } from '../set-up.ts'
import rollback from './rollback.ts'

export default {
  ...rollback,
  what: 'a host that upgrades from 396f6c9a and rolls back',
  versions: ['396f6c9a', 'today', '396f6c9a'],
} satisfies SetUp
