/**
 * A node's part in the path test (path-test.ts): it sends test probes and reports which ones it has received. A request
 * only names members. This node chooses the addresses, sizes and rate, so a malicious member cannot.
 */
import {
  BY_IPIP,
  BY_MAC,
  BY_NAT,
  CLIENT_FAMILIES,
  type DatapathPaths,
  type PathType,
  type TestProbe,
  type TestTarget,
} from '../../../datapath/paths/path-states.ts'
import { imitatedClients, tunnelMtuTo, type Snapshot } from '../../../datapath/snapshot.ts'
import type { MemberRecord, Membership } from '../../../gossip/types.ts'
import { isIpv6Text } from '../../../system/ip/ip-text.ts'
import { IPV6_MTU_MIN } from '../../../system/ip/protocols.ts'
import { TokenBucket } from '../../../system/token-bucket.ts'
import { isPlaceholder } from '../../base/config/placeholder.ts'
import {
  TOO_MANY_RUNS,
  TOPIC_PATH_TEST,
  type PathTestRequest,
  type Responses,
  type SentProbes,
  type Step,
  type TestedPath,
} from './path-test-messages.ts'

/** A probe counts as lost only if all its copies are. At 10 % random loss, that happens once in 100,000 probes. */
const COPIES = 5
const COPY_INTERVAL_MS = 500
/** Time that the last copy may take to arrive. */
const ARRIVAL_MS = 500
/**
 * Limit on runs, shared by all requesters. It admits runs that follow one another, and at most 20 probes per second to
 * one peer.
 */
const RUNS_PER_SECOND = 0.4
const RUNS_BURST = 3
const SMALL_BYTES = 64

export interface PathTestResponderSources {
  membership: Pick<Membership, 'id' | 'onAsk'>
  datapath: {
    state(): { paths?: DatapathPaths }
    sendTestProbes(run: number, targets: readonly TestTarget[]): Promise<number[]>
    testArrivals(run: number, addresses: readonly number[]): Promise<(number | null)[]>
  }
  snapshot: () => Snapshot | undefined
  record: (id: string) => Pick<MemberRecord, 'accepts' | 'gossipAddress' | 'encryption' | 'wireguardOffer'> | undefined
  isSteering: () => boolean
  startedMs: number
  /** Monotonic clock, ms. */
  now: () => number
  sleep: (ms: number) => Promise<unknown>
}

interface Plan extends TestTarget, SentProbes {
  probes: (TestProbe & SentProbes['probes'][number])[]
}

const NO_PLAN: Plan = { address: 0, probes: [] }

export class PathTestResponder {
  readonly close: () => void
  readonly #of: PathTestResponderSources
  readonly #runs: TokenBucket

  constructor(sources: PathTestResponderSources) {
    this.#of = sources
    this.#runs = new TokenBucket(RUNS_PER_SECOND, RUNS_BURST)
    this.close = sources.membership.onAsk(TOPIC_PATH_TEST, async (_from, request, signal) => {
      const response = await this.#respond(request, signal)
      if (!sources.isSteering()) throw new Error('steering is off')
      return Buffer.from(JSON.stringify(response))
    })
  }

  async #respond(request: PathTestRequest, signal: AbortSignal): Promise<Responses[Step]> {
    const { startedMs } = this.#of
    if (request.step === 'send') return { sent: await this.#send(request, signal) }
    return request.step === 'collect' ? { startedMs, arrivals: await this.#collect(request) } : { startedMs }
  }

  async #send({ run, peers }: PathTestRequest, signal: AbortSignal): Promise<SentProbes[]> {
    const { datapath, now, sleep } = this.#of
    if (!this.#runs.take(now())) throw new Error(TOO_MANY_RUNS)
    let plans = peers.map((id) => this.#planFor(id))
    for (let copy = 0; copy < COPIES; copy++) {
      if (copy > 0) await sleep(COPY_INTERVAL_MS)
      signal.throwIfAborted()
      const counts = await datapath.sendTestProbes(run, plans)
      plans = plans.map((plan, i) => (counts[i] === 0 ? NO_PLAN : plan))
    }
    return plans.map(({ probes, port }) => ({
      probes: probes.map(({ path, bytes, isUnused, client }) => ({ path, bytes, isUnused, client })),
      port,
    }))
  }

  async #collect({ run, peers }: PathTestRequest): Promise<(number | null)[]> {
    const { datapath, snapshot, sleep } = this.#of
    // Wait for the packet thread first, because a stalled thread serves requests before its queued packets.
    await datapath.testArrivals(run, [])
    await sleep(ARRIVAL_MS)
    const addresses = peers.map((id) => snapshot()?.members.find((member) => member?.id === id)?.address ?? 0)
    return datapath.testArrivals(run, addresses)
  }

  /** Lists the probes for every path that this node may use to a peer, whether or not the path is up. */
  #planFor(id: string): Plan {
    const snapshot = this.#of.snapshot()
    const index = snapshot?.members.findIndex((member) => member?.id === id) ?? -1
    const member = snapshot?.members[index]
    const [ours, theirs] = [this.#of.record(this.#of.membership.id), this.#of.record(id)]
    if (!snapshot || !member?.probe || !ours || !theirs) return NO_PLAN
    const { address, probe, encrypted, tunnelPort } = member
    const probes: Plan['probes'] = []
    const add = (path: TestedPath, pathType: PathType, linkMtu: number, usedMtu = linkMtu): void => {
      for (const bytes of new Set([SMALL_BYTES, IPV6_MTU_MIN, usedMtu, linkMtu])) {
        if (bytes <= linkMtu) probes.push({ path, pathType, bytes, isUnused: bytes > usedMtu })
      }
    }
    const tunnelMtu = tunnelMtuTo(member, snapshot)
    const learnedMtu = this.#of.datapath.state().paths?.member(index, member.generation)?.tunnelMtu || tunnelMtu
    const wireguard = [ours, theirs].some((one) => isPlaceholder(one.gossipAddress)) ? 'wireguard-ipv6' : 'wireguard'
    const tunnel = encrypted ? wireguard : tunnelPort === undefined ? 'ipip' : 'udp'
    if (probe.mac) add('mac', BY_MAC, member.mtu)
    if (probe.ipip) add(tunnel, BY_IPIP, tunnelMtu, learnedMtu)
    else if (probe.nat) add('nat', BY_NAT, member.mtu, member.ifindex === 0 ? learnedMtu : member.mtu)
    const bare = probe.mac ? ({ path: 'mac', pathType: BY_MAC } as const) : ({ path: 'nat', pathType: BY_NAT } as const)
    for (const origin of imitatedClients(probe))
      probes.push({ ...bare, bytes: SMALL_BYTES, isUnused: false, origin, client: CLIENT_FAMILIES[origin] })
    // Inside UDP or WireGuard, the network cannot tell IPv6 packets from IPv4 packets.
    if (probe.ipip && tunnel === 'ipip' && [ours, theirs].every(({ accepts }) => accepts.some(isIpv6Text))) {
      probes.push({ path: 'protocol-41', pathType: BY_IPIP, bytes: SMALL_BYTES, isUnused: false, isProtocol41: true })
    }
    return { address, probes, port: encrypted ? (theirs.encryption ?? theirs.wireguardOffer)?.port : tunnelPort }
  }
}
