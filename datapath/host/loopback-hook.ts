/**
 * Attaches the eBPF datapath to `lo`, for the connections of local clients (../kernel/programs/include/local-clients.h).
 * Open connections depend on the hook, so it stays until the node stops.
 */
import { HostError } from '../../system/errors.ts'
import { readSysctl, restore, writeSysctl } from '../../system/linux/sysctl.ts'
import { LOOPBACK_IFINDEX } from '../../system/ip/protocols.ts'
import { LOCAL_IS_FIRST_START, LOCAL_PLACES_ALL } from '../delivery/layout.generated.ts'
import type { LocalRoute, LocalRouteMap } from '../delivery/local-routes.ts'
import { programId } from '../kernel/loader/program-info.ts'
import {
  filterName,
  filterProgram,
  listFilters,
  putFilter,
  removeFilter,
  type FilterPosition,
} from '../kernel/loader/tc-filter.ts'
import { programPosition } from '../kernel/loader/classifier.ts'
import { PROGRAMS_NAME } from '../linux/tc.ts'
import type { HostContext } from './host-context.ts'
import type { HostPlan } from './plan.ts'
import { readQdiscs, removeQdisc } from './steering.ts'

/** A peer's reply enters `lo` with the VIP, a local address, as its source. */
const ACCEPT_LOCAL = 'net/ipv4/conf/lo/accept_local'
const POSITIONS: readonly FilterPosition[] = [false, true].map((isIpv6) =>
  programPosition(LOOPBACK_IFINDEX, isIpv6, false),
)

/** The eBPF datapath's program for `lo`, and its routes. */
export class LoopbackProgram {
  readonly fd: number
  readonly #map: LocalRouteMap
  readonly #routesOf: (plan: HostPlan) => LocalRoute[]
  #isFirstStart: boolean | undefined

  constructor(fd: number, map: LocalRouteMap, routesOf: (plan: HostPlan) => LocalRoute[]) {
    this.fd = fd
    this.#map = map
    this.#routesOf = routesOf
  }

  /** Call it before the NICs get this daemon's programs, which need the routes for replies. @throws HostError */
  async setRoutes(context: HostContext, plan: HostPlan): Promise<void> {
    const { loopback, fallbacks } = (await context.journal()).entries
    this.#isFirstStart ??= fallbacks.length === 0
    if (plan.hasLocalClients !== true && loopback === undefined) return
    const flags = (plan.placesAllLocalClients ? LOCAL_PLACES_ALL : 0) | (this.#isFirstStart ? LOCAL_IS_FIRST_START : 0)
    this.#map.replace(this.#routesOf(plan), flags)
  }
}

/**
 * Attaches the program if it is wanted, or replaces that of the previous daemon.
 * @param program undefined with the TUN datapath
 * @throws HostError E_NO_BPF
 */
export async function setLoopbackHook(
  context: HostContext,
  isWanted: boolean,
  program: number | undefined,
): Promise<void> {
  const journal = await context.journal()
  const { loopback } = journal.entries
  if (!isWanted && loopback === undefined) return
  if (program === undefined) return await removeLoopbackHook(context)
  if (POSITIONS.some((place) => filterProgram(place) !== programId(program))) {
    const hasQdisc = (await readQdiscs(context.commands)).has('lo')
    const acceptLocal = loopback?.acceptLocal ?? (await readSysctl(ACCEPT_LOCAL)) ?? 0
    await journal.record((draft) => {
      draft.loopback = { ownsQdisc: loopback?.ownsQdisc === true || !hasQdisc, acceptLocal }
    })
    if (!hasQdisc) await context.commands.run('tc', ['qdisc', 'add', 'dev', 'lo', 'clsact'])
    for (const place of POSITIONS) attach(place, program)
  }
  if ((await readSysctl(ACCEPT_LOCAL)) === 0) await writeSysctl(ACCEPT_LOCAL, 1)
}

export async function removeLoopbackHook(context: HostContext): Promise<void> {
  const journal = await context.journal()
  const { loopback } = journal.entries
  if (loopback === undefined) return
  for (const place of POSITIONS) if (filterName(place) === PROGRAMS_NAME) removeFilter(place)
  if (loopback.ownsQdisc) await removeQdisc(context.commands, { interface: 'lo', ifindex: LOOPBACK_IFINDEX })
  await restore({ key: ACCEPT_LOCAL, before: loopback.acceptLocal, ours: 1 })
  await journal.record((draft) => void delete draft.loopback)
}

/** Whether a filter of another program, of any kind, has one of the hook's priorities. */
export function isLoopbackHookTaken(): boolean {
  const others = listFilters(LOOPBACK_IFINDEX, false)?.filter(({ name }) => name !== PROGRAMS_NAME) ?? []
  return others.some(({ priority }) => POSITIONS.some((place) => place.priority === priority))
}

function attach(place: FilterPosition, program: number): void {
  const isForeign = ![undefined, PROGRAMS_NAME].includes(filterName(place))
  const { errno, reason } = isForeign ? { errno: -1, reason: 'it is in use' } : putFilter(place, program, PROGRAMS_NAME)
  if (errno === 0) return
  const message = `cannot attach to lo at tc priority ${place.priority}: ${reason}`
  throw new HostError('E_NO_BPF', message, 'Move the other tc filter on lo to another priority.')
}
