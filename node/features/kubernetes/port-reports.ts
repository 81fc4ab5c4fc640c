/**
 * The Lease holder asks every node for the ports that it uses: before it gives a port to a Service, and periodically to
 * report later conflicts.
 *
 *     response:  for each port, 4 bytes: index in USERS | index in PROTOCOLS | port, big-endian
 */
import type { Topic } from '../../../gossip/topic.ts'
import type { Member, Membership } from '../../../gossip/types.ts'
import { present } from '../../state/claims.ts'
import { parsePortId, type KubeService } from './objects.ts'
import { membersByName } from './scope.ts'
import { inTimeSlices, type Steps } from './time-slices.ts'

const USERS = ['a process', 'a hostPort', 'a DNAT rule'] as const
const PROTOCOLS = ['tcp', 'udp']
const ENTRY_BYTES = 4
/** As many as fit in one response. Sockets come first, and TCP before UDP. */
const ENTRIES_MAX = 16_000
const TOPIC_PORTS: Topic<true> = {
  name: 'host-ports',
  requestBytes: 1_024,
  responseBytes: ENTRIES_MAX * ENTRY_BYTES,
  read: () => true,
}
const ANSWER_MS = 3_000
/** Interval between polls, and the interval while a node has not responded. */
const POLL_MS = 10_000
const RETRY_MS = 1_000

export type PortUser = (typeof USERS)[number]
type Ports = ReadonlyMap<string, PortUser>

export interface PortReport {
  /** Undefined until the node has reported. */
  ports: Ports | undefined
  /** Whether the report is from the last poll. */
  isCurrent: boolean
}

export class PortReports {
  readonly #membership: Pick<Membership, 'members' | 'ask' | 'onAsk'>
  readonly #own: () => Promise<Ports>
  readonly #nowMs: () => number
  /** By node name. */
  #reports = new Map<string, PortReport>()
  /** The Services that existed before the last poll. */
  #polled = new Set<KubeService>()
  #polledMs = -Infinity

  constructor(
    membership: Pick<Membership, 'members' | 'ask' | 'onAsk'>,
    own: () => Promise<Ports>,
    nowMs: () => number,
  ) {
    this.#membership = membership
    this.#own = own
    this.#nowMs = nowMs
    membership.onAsk(TOPIC_PORTS, async () => inTimeSlices(encodePorts(await own())))
  }

  get isDue(): boolean {
    const isMissing = (member: Member) => present(member) && this.#reports.get(member.record.name)?.isCurrent !== true
    return this.#nowMs() - this.#polledMs >= (this.#membership.members().some(isMissing) ? RETRY_MS : POLL_MS)
  }

  /** Returns reports that are newer than these Services, if one of them may have a new port. */
  async after(services: readonly KubeService[]): Promise<ReadonlyMap<string, PortReport>> {
    const isNew = (service: KubeService): boolean =>
      !this.#polled.has(service) && service.ports.some(({ id }, at) => id !== service.assigned.ports[at])
    if (!this.isDue && !services.some(isNew)) return this.#reports
    const members = membersByName(this.#membership.members())
    this.#polledMs = Infinity
    const reports = await Promise.all([...members].map(async ([name, one]) => [name, await this.#ask(one)] as const))
    this.#reports = new Map(reports)
    this.#polled = new Set(services)
    this.#polledMs = this.#nowMs()
    return this.#reports
  }

  async #ask(member: Member): Promise<PortReport> {
    const { id, name } = member.record
    const previous = { ports: this.#reports.get(name)?.ports, isCurrent: false }
    if (member.self) return { ports: await this.#own(), isCurrent: true }
    if (!present(member)) return previous
    try {
      const response = await this.#membership.ask(id, TOPIC_PORTS, new Uint8Array(0), ANSWER_MS)
      return { ports: await inTimeSlices(decodePorts(response)), isCurrent: true }
    } catch {
      return previous
    }
  }
}

export function* encodePorts(ports: Ports): Steps<Uint8Array> {
  const entries: number[] = []
  for (const [id, user] of ports) {
    const { protocol, port } = parsePortId(id)
    entries.push((USERS.indexOf(user) << 24) | (PROTOCOLS.indexOf(protocol) << 16) | port)
    yield
  }
  const kept = Uint32Array.from(entries).toSorted().subarray(0, ENTRIES_MAX)
  const bytes = Buffer.alloc(kept.length * ENTRY_BYTES)
  for (const [at, entry] of kept.entries()) bytes.writeUInt32BE(entry, at * ENTRY_BYTES)
  return bytes
}

/** Accepts any bytes. A newer version may report other users and protocols. */
export function* decodePorts(bytes: Uint8Array): Steps<Ports> {
  const ports = new Map<string, PortUser>()
  for (let at = 0; at + ENTRY_BYTES <= bytes.length; at += ENTRY_BYTES) {
    const protocol = PROTOCOLS[bytes[at + 1]!]
    if (protocol !== undefined)
      ports.set(`${protocol}/${(bytes[at + 2]! << 8) | bytes[at + 3]!}`, USERS[bytes[at]!] ?? 'a process')
    yield
  }
  return ports
}
