/** Scope and estimated duration of `dpr bench peers`. */

export interface Plan {
  /** Number of rounds, in each of which everybody has a turn. An interval of the median needs six. */
  readonly rounds: number
  /** Length of a run that goes as fast as it can. */
  readonly fastSeconds: number
  /** Time for which processor time is read at the constant rate. */
  readonly constantSeconds: number
  /** Time to watch after a death. */
  readonly watchSeconds: number
  readonly deaths: readonly DeathKind[]
  /** Whether there are deaths in several labs at a time: sooner over, and their processes are in each other's way. */
  readonly atOnce: boolean
}

/** Deaths in the order in which they happen: whoever forwards comes back last. */
export const DEATHS = {
  'forwarder-killed': 'the load balancer process is killed',
  'server-killed': 'a backend server is killed',
  'server-cut': 'a backend host is disconnected',
  'forwarder-cut': 'the load balancer host is disconnected',
} as const
export type DeathKind = keyof typeof DEATHS

export const FULL: Plan = {
  rounds: 6,
  fastSeconds: 2,
  constantSeconds: 3,
  watchSeconds: 15,
  deaths: Object.keys(DEATHS) as DeathKind[],
  atOnce: false,
}

export const QUICK: Plan = {
  rounds: 1,
  fastSeconds: 1,
  constantSeconds: 1,
  watchSeconds: 6,
  deaths: ['forwarder-killed', 'forwarder-cut'],
  atOnce: true,
}

/** Time that each part takes on two cores that have nothing else to do, seconds; for the progress. */
export const LAB_SECONDS = 7
export const LOOK_SECONDS = 2.5

export function visitSeconds({ fastSeconds, constantSeconds }: Plan): number {
  return 2 * fastSeconds + constantSeconds + 5.5
}

export function deathSeconds({ watchSeconds }: Plan): number {
  return watchSeconds + 5
}

/** Setups without DPR: direct and three balancers; IPVS takes no time where it is absent, and the estimate does not know. */
const WITHOUT_DPR = 4
/** Duration of all measurements. If labs see deaths all at once, the longest counts, which is that of the balancers. */
export function estimatedSeconds(plan: Plan, datapaths: number): number {
  const setups = WITHOUT_DPR + 2 * datapaths
  const speed = LAB_SECONDS * (1 + datapaths) + setups * (LOOK_SECONDS + plan.rounds * visitSeconds(plan))
  const deaths = LAB_SECONDS * (1 + datapaths) + plan.deaths.length * (WITHOUT_DPR - 1 + datapaths) * deathSeconds(plan)
  return speed + deaths / (plan.atOnce ? 1 + datapaths : 1)
}
