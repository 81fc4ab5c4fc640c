/** All scenarios, in execution order. */
import type { Scenario } from './scenario.ts'
import { HOST_SCENARIOS } from './scenarios-hosts.ts'
import { NETWORK_SCENARIOS } from './scenarios-network.ts'
import { ODD_SCENARIOS } from './scenarios-odd.ts'
import { PLANNED_SCENARIOS } from './scenarios-planned.ts'

export const SCENARIOS: readonly Scenario[] = [
  ...PLANNED_SCENARIOS,
  ...HOST_SCENARIOS,
  ...NETWORK_SCENARIOS,
  ...ODD_SCENARIOS,
]
