import type { SetUp } from '../set-up.ts'

export default { what: 'a host set up as in the README' } satisfies SetUp
