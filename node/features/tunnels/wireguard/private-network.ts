/**
 * Finds the peers that share a private network with this node, so that tunnels avoid billed public traffic.
 * Applies to nodes behind 1:1 NAT.
 *
 * Equal private ranges prove nothing, because every provider uses them. A peer's private address is used only after the
 * peer has authenticated there, and only while the path probes through the tunnel succeed.
 */
import { endpointText } from '../../../../gossip/endpoint.ts'
import type { Member, Membership } from '../../../../gossip/types.ts'
import { isPrivateIpv4 } from '../../../base/config/ip.ts'
import type { Config } from '../../../base/config/keys.ts'
import type { KnownMember } from '../../../state/cluster-state.ts'
import type { RecordedEvent } from '../../../base/event-log.ts'

const HANDSHAKE_MS = 5_000
const CONCURRENT_MAX = 2
/** Time for which the tunnel may be down before the public address is used again. */
const DOWN_MS = 4_000
/** Delay before a failed private address is tried again. */
const RETRY_MS = 600_000
/** The same delay after the first failed handshake, which may only show that a host was busy. */
const FIRST_RETRY_MS = 15_000

export interface PrivateNetworkState {
  readonly config: Pick<Config, 'nodeAddress' | 'reachedAt'>
  readonly known: readonly Pick<KnownMember, 'member' | 'path'>[]
  readonly nowMs: number
}

interface Candidate {
  address: string
  isUsed: boolean
  wasTried?: true
  /** Time of the next attempt; Infinity during one. */
  nextMs: number
  /** Latest time at which the tunnel was working or was not expected to work. */
  fineMs: number
}

export class PrivateNetwork {
  readonly #identify: Membership['identify']
  readonly #note: (event: RecordedEvent) => void
  #candidates: ReadonlyMap<string, Candidate> = new Map()
  #addresses: ReadonlyMap<string, string> = new Map()
  #running = 0

  constructor(identify: Membership['identify'], note: (event: RecordedEvent) => void) {
    this.#identify = identify
    this.#note = note
  }

  /** The private addresses to use, by peer id. The same object until one of them changes. */
  get addresses(): ReadonlyMap<string, string> {
    return this.#addresses
  }

  /** Call it about once a second. */
  tick({ config, known, nowMs }: PrivateNetworkState): void {
    const { nodeAddress, reachedAt = nodeAddress } = config
    const isOn = reachedAt !== nodeAddress && isPrivateIpv4(nodeAddress)
    const candidates = new Map<string, Candidate>()
    for (const { member, path } of isOn ? known : []) {
      const { status, record } = member
      const address = privateAddressOf(member, nodeAddress)
      if (address === undefined) continue
      const last = this.#candidates.get(record.id)
      const candidate = last?.address === address ? last : { address, isUsed: false, nextMs: nowMs, fineMs: nowMs }
      candidates.set(record.id, candidate)
      const isServing = status === 'alive' && record.restartLeaseMs === 0 && record.accepts.length > 0
      if (!candidate.isUsed || !isServing || path?.open === true) candidate.fineMs = nowMs
      if (nowMs - candidate.fineMs >= DOWN_MS) {
        Object.assign(candidate, { isUsed: false, nextMs: nowMs + RETRY_MS })
        const why = `the tunnel to ${record.name} does not work over the private network; using its public address`
        this.#note({ type: 'wireguard', why })
      }
      const isDue = isServing && !candidate.isUsed && nowMs >= candidate.nextMs
      if (isDue && this.#running < CONCURRENT_MAX) void this.#try(member, candidate, nowMs)
    }
    this.#candidates = candidates
    const used = [...candidates].flatMap(([id, { address, isUsed }]) => (isUsed ? [[id, address] as const] : []))
    const before = this.#addresses
    if (used.length !== before.size || used.some(([id, address]) => before.get(id) !== address)) {
      this.#addresses = new Map(used)
    }
  }

  async #try({ record }: Member, candidate: Candidate, nowMs: number): Promise<void> {
    const { address } = candidate
    candidate.nextMs = Infinity
    this.#running++
    const found = await this.#identify(endpointText({ address, port: record.gossipPort }), HANDSHAKE_MS)
    this.#running--
    candidate.isUsed = found === record.id
    candidate.nextMs = nowMs + (candidate.wasTried ? RETRY_MS : FIRST_RETRY_MS)
    candidate.wasTried = true
    const why = `the tunnel to ${record.name} uses the private address ${address}`
    if (candidate.isUsed) this.#note({ type: 'wireguard', why })
  }
}

/** Only addresses in this node's /16 are tried, because providers treat wider probing as a network scan. */
function privateAddressOf({ self, status, record }: Member, own: string): string | undefined {
  if (self || status === 'left' || record.encryption === undefined) return undefined
  const prefix = `${own.split('.', 2).join('.')}.`
  const addresses = record.attachments.map(({ address }) => address)
  return addresses.find((address) => address.startsWith(prefix) && address !== own && address !== record.gossipAddress)
}
