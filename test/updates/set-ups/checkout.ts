import type { SetUp } from '../set-up.ts'

export default { what: 'DPR runs from a checkout', isCheckout: true } satisfies SetUp
