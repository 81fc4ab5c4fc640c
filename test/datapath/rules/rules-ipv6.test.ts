/** Runs the suites of rules.test.ts with IPv6 packets, plus the IPv6-only rules. */
import { afterAll, describe } from 'vitest'
import { Harness } from '../../../lab/harness/core-harness.ts'
import { useFamily } from '../../../lab/harness/packets.ts'
import { RULES } from './all.ts'
import { ipv6Rules } from './ipv6.ts'

useFamily(6)
afterAll(() => useFamily(4))
for (const [name, rules] of Object.entries({ ...RULES, ipv6: ipv6Rules })) describe(name, () => rules(Harness))
