/** Runs the forwarding rule tests on the core alone. kernel/rules.kernel.test.ts runs them with the eBPF programs. */
import { describe } from 'vitest'
import { Harness } from '../../../lab/harness/core-harness.ts'
import { RULES } from './all.ts'

for (const [name, rules] of Object.entries(RULES)) describe(name, () => rules(Harness))
