/** Runs random failures on a simulated failover network and checks its invariants at every step. */
import { addressOf, FailoverNetwork } from './failover-network.ts'
import { seededRandom } from '../../../../gossip/members/fixtures.ts'

/** Time for which an overlap can be seen after hosts have found each other again. */
const REUNITED_MS = 3_000
/** Time after which a host that was cut off cannot have heard a neighbour. */
const CUT_OFF_MS = 1_300
const LOOK_MS = 50

export interface Life {
  net: FailoverNetwork
  /** Everything that was done, for whoever has to understand a failure. */
  timeline: string[]
  violations: string[]
}

/** @param acts how many things happen, a few seconds apart */
export async function live(seed: number, size: number, acts: number): Promise<Life> {
  const net = await FailoverNetwork.create(seed, size)
  const random = seededRandom(seed * 7_919 + 1)
  const life: Life = { net, timeline: [], violations: [] }
  const watch = new Watch(life)
  watch.run(4_000)
  for (let act = 0; act < acts; act++) {
    const index = Math.floor(random() * size)
    const other = (index + 1 + Math.floor(random() * (size - 1))) % size
    happen(life, watch, Math.floor(random() * 10), index, other, random)
    watch.run(random() < 0.3 ? random() * 600 : random() * 6_000)
  }
  return life
}

/** Mends everything, and runs long enough for every address to be home again. */
export function repair({ net, timeline }: Life): void {
  timeline.push('all faults are repaired')
  net.heal()
  for (const { index } of net.hosts) {
    if (!net.isUp(index)) net.restart(index)
    net.drain(index, false)
  }
  net.run(25_000)
}

/** Addresses that are not announced by exactly their home. */
export function astray({ net }: Life): string[] {
  return net.hosts.flatMap(({ index }) => {
    const owners = net.vipOwners(addressOf(index))
    return owners.length === 1 && owners[0] === index
      ? []
      : [`${addressOf(index)}: ${owners.join(' and ') || 'nobody'}`]
  })
}

function happen(life: Life, watch: Watch, kind: number, index: number, other: number, random: () => number): void {
  const { net, timeline } = life
  const note = (what: string): unknown => timeline.push(`${Math.round(net.nowMs)} ${what}`)
  const isUp = net.isUp(index)
  if (kind <= 1 && isUp) {
    note(`daemon ${index} is killed`)
    net.killDaemon(index)
  } else if (kind <= 2 && !isUp) {
    note(`daemon ${index} starts`)
    watch.reunited()
    net.restart(index)
  } else if (kind === 3) {
    const carrier = random() < 0.5
    note(`host ${index} is cut off${carrier ? '' : ', and sees it'}`)
    watch.cutOff.set(index, net.nowMs)
    net.unplug(index, carrier)
  } else if (kind === 4) {
    note(`host ${index} is connected`)
    watch.cutOff.delete(index)
    watch.reunited()
    net.plug(index)
  } else if (kind === 5) {
    note(`${index} and ${other} are parted`)
    net.part(index, other)
  } else if (kind === 6) {
    note('all are connected')
    watch.cutOff.clear()
    watch.reunited()
    net.heal()
  } else if (kind === 7 && isUp && !net.isPaused(index)) {
    const ms = random() * 4_000
    note(`daemon ${index} is stopped for ${Math.round(ms)} ms`)
    net.pause(index, ms)
    net.cluster.at(net.nowMs + ms, () => watch.reunited())
  } else if (kind === 8 && isUp) {
    const draining = !net.host(index).draining
    note(`${index} ${draining ? 'drains' : 'drains no more'}`)
    net.drain(index, draining)
  } else if (kind === 9) {
    note(`all daemons but ${index} are killed and start anew: who is cut off has the only high epochs`)
    watch.reunited()
    for (const host of net.hosts) {
      if (host.index === index) continue
      if (net.isUp(host.index)) net.killDaemon(host.index)
      net.restart(host.index)
    }
  }
}

class Watch {
  /** Host → time since when nothing passes. */
  readonly cutOff = new Map<number, number>()
  readonly #life: Life
  #reunitedMs = -Infinity
  #lookedMs = -Infinity
  #claims = 0

  constructor(life: Life) {
    this.#life = life
  }

  /** Notes that hosts which could not hear each other can do so again. */
  reunited(): void {
    this.#reunitedMs = this.#life.net.nowMs
  }

  run(ms: number): void {
    const { net } = this.#life
    net.run(ms, () => {
      if (net.nowMs - this.#lookedMs >= LOOK_MS) {
        this.#lookedMs = net.nowMs
        this.#look()
      }
      return false
    })
  }

  #look(): void {
    const { net, violations } = this.#life
    for (const { index } of net.hosts) {
      const address = addressOf(index)
      const owners = net.vipOwners(address)
      if (owners.length > 1) this.#several(address, owners)
    }
    const claims = net.hosts.flatMap(({ index, events }) =>
      events.filter(({ event }) => event.type === 'claimed').map(({ atMs, event }) => ({ index, atMs, event })),
    )
    if (claims.length === this.#claims) return
    this.#claims = claims.length
    for (const { index, atMs, event } of claims) {
      const sinceMs = this.cutOff.get(index)
      if (sinceMs === undefined || atMs < sinceMs + CUT_OFF_MS || event.address === addressOf(index)) continue
      violations.push(`${Math.round(atMs)}: ${index}, which is cut off, claims ${event.address}: ${event.why}`)
    }
  }

  #several(address: string, owners: number[]): void {
    const { net, violations } = this.#life
    const at = Math.round(net.nowMs)
    const views = new Set<string>()
    for (const owner of owners) {
      const view = viewOf(net, owner, address)
      if (views.has(view)) violations.push(`${at}: two with one view announce ${address}: ${owners.join(' and ')}`)
      views.add(view)
    }
    if (net.nowMs - this.#reunitedMs <= REUNITED_MS) return
    for (const a of owners) {
      for (const b of owners) {
        if (a < b && net.isWired(a, b)) violations.push(`${at}: ${a} and ${b}, on one wire, announce ${address}`)
      }
    }
  }
}

/** Tells what a host believes about an address. */
function viewOf(net: FailoverNetwork, index: number, address: string): string {
  const members = net.cluster.host(index).core.members(net.nowMs)
  return members
    .map(({ record, status }) => {
      const claim = record.announces.find((candidate) => candidate.address === address)
      return `${record.id} ${status === 'alive' || status === 'suspect'} ${claim?.epoch}`
    })
    .toSorted()
    .join()
}
