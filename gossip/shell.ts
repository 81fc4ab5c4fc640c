/** The `Membership` implementation used by the daemon: a Peer (peer.ts) with timers and a network, usually libp2p. */
import type { RpcCallback, RpcFailure, RpcOutcome } from './links/rpc.ts'
import { isIpv4 } from './checks.ts'
import { lanConfig, type GossipConfig } from './config.ts'
import { GossipError, type RpcErrorCode } from './errors.ts'
import type { JoinIssuer } from './join.ts'
import { createSigner, parseIdentity, verifySignature, type Verifier } from './members/identity.ts'
import { Libp2pNetwork } from './links/libp2p-network.ts'
import { decodeMessage, encodeMessage } from './members/messages.ts'
import { readRecord, type RecordReader, type SignedRecord } from './members/member-record.ts'
import type { PeerCounters } from './counters.ts'
import { Peer } from './peer.ts'
import { type Endpoint, endpointText, readEndpoint } from './endpoint.ts'
import { parseSeed } from './links/seeds.ts'
import type {
  RpcHandler,
  ForgottenMember,
  LoadReport,
  Member,
  Membership,
  MembershipEvent,
  OwnRecord,
  Setting,
  ObservedAddress,
  SignedSetting,
} from './types.ts'
import { realClock, type MemberNetworkOptions, type MemberNetwork } from './network.ts'
import type { Topic } from './topic.ts'

export interface MembershipOptions {
  /** The node's permanent private key, from `generateIdentity`. */
  privateKey: Uint8Array
  /** Content of the cluster key file. */
  clusterKey?: Uint8Array
  /**
   * Contents of several key files, instead of `clusterKey`. All keys are accepted, and the first is used for dialing.
   */
  clusterKeys?: readonly Uint8Array[]
  /** Peer ids that may be members: see `setAllowList`. */
  allowList?: readonly string[]
  /** Redeems the join tokens that are presented on the gossip port. */
  issuer?: JoinIssuer
  /** The node IP and gossip port. */
  listen: Endpoint
  /** Additional IPv6 address to listen on, if it is available. */
  listenIpv6?: string | undefined
  /** Seed addresses, `a.b.c.d:port`. This node's address is ignored. */
  seeds: readonly string[]
  /** Addresses that `addresses()` returned before a restart. */
  known?: readonly string[]
  /** Result of `saved()` before a restart, and its age. */
  saved?: { pages: readonly Uint8Array[]; ageMs: number }
  /** Signed records that `forgotten()` returned before a restart. */
  forgotten?: readonly SignedRecord[]
  record: OwnRecord
  /** Settings that `settings()` returned before a restart. */
  settings?: readonly SignedSetting[]
  software: string
  /** Initial incarnation, higher than that of any earlier run. Defaults to the wall clock in seconds. */
  incarnation?: number
  config?: Partial<GossipConfig>
  /** Custom verifier and record parser, so that many members in one process can share cached results. */
  verify?: Verifier
  readRecord?: RecordReader
  /** Returns random numbers in [0, 1). */
  random?: () => number
  /** Monotonic time, ms. Prefer a clock that keeps running while the host is suspended. */
  now?: () => number
  /**
   * Returns this thread's CPU time, ms, for limiting the CPU cost of each member's RPC requests. Elapsed time is not
   * used, because it includes time in which this thread was not running. If absent, only the number of requests is
   * limited.
   */
  processorMs?: () => number
}

const ASK_ERRORS: Readonly<Record<RpcFailure, readonly [code: RpcErrorCode, remedy: string]>> = {
  unreachable: ['E_ASK_UNREACHABLE', 'Check the status of the peer with `dpr peers`, and retry when it is alive.'],
  'no handler': ['E_ASK_NO_HANDLER', 'Try again when the peer has started, or upgrade it.'],
  'too late': ['E_ASK_TOO_LATE', "Retry. If the peer stays slow, check its host's load."],
  refused: ['E_ASK_REFUSED', 'Send fewer or smaller requests.'],
  failed: ['E_ASK_FAILED', "Check the peer's log for details."],
}

/** Error text for a request that is malformed or from a newer version. */
const NOT_UNDERSTOOD = "the peer's version does not support this request"

/** Time limit for replacing a connection that uses a removed key. */
const RENEW_MS = 2_000
const FAREWELL_POLL_MS = 10
/** Handshake timeout when dialing back to a member's observed address. */
const SIGHT_MS = 2_000

/**
 * Creates a membership. No sockets are opened until `start`. Throws GossipError for an invalid key, identity, seed or
 * record.
 */
export async function createMembership(
  createNetwork: (options: MemberNetworkOptions) => Promise<MemberNetwork>,
  options: MembershipOptions,
): Promise<Shell> {
  const config = lanConfig(options.config)
  const clusterKeys = options.clusterKeys ?? (options.clusterKey === undefined ? [] : [options.clusterKey])
  const network = await createNetwork({
    privateKey: options.privateKey,
    clusterKeys,
    listen: options.listen,
    listenIpv6: options.listenIpv6,
    connectionsMax: config.connectionsMax,
    handshakeMs: config.handshakeTimeoutMs,
    frameBytesMax: config.frameBytesMax,
    issuer: options.issuer,
  })
  return new Shell(options, config, network)
}

/** Creates the network of a real node. Throws GossipError for an invalid key or identity. */
export async function createLibp2pNetwork(options: MemberNetworkOptions): Promise<MemberNetwork> {
  return Libp2pNetwork.create({ ...options, privateKey: parseIdentity(options.privateKey).privateKey })
}

class Shell implements Membership {
  readonly id: string
  readonly #config: GossipConfig
  readonly #network: MemberNetwork
  readonly #peer: Peer
  readonly #now: () => number
  readonly #settingListeners = new Set<(setting: Setting) => void>()
  readonly #listeners = new Set<(event: MembershipEvent) => void>()
  readonly #tickListeners = new Set<() => void>()
  #allowed: ReadonlySet<string> | undefined
  #running = false

  constructor(options: MembershipOptions, config: GossipConfig, network: MemberNetwork) {
    const clock = realClock(options.now, () => this.#tickListeners.forEach((listener) => listener()))
    this.id = network.id
    this.#config = config
    this.#network = network
    this.#now = () => clock.now()
    this.#peer = new Peer({
      core: {
        config,
        signer: createSigner(options.privateKey),
        verify: options.verify ?? verifySignature,
        ...(options.readRecord === undefined ? {} : { readRecord: options.readRecord }),
        record: options.record,
        ...(options.settings === undefined ? {} : { settings: options.settings }),
        ...(options.forgotten === undefined ? {} : { dismissed: options.forgotten }),
        software: options.software,
        // The wall clock gives a higher incarnation than in any earlier run, unless the clock was set back. In that
        // case, the node raises its incarnation as soon as a peer reports the old one.
        incarnation: options.incarnation ?? Math.max(1, Math.floor(Date.now() / 1_000)),
        random: options.random ?? Math.random,
        admits: (id) => this.#allowed === undefined || this.#allowed.has(id),
      },
      network,
      clock,
      seeds: options.seeds.map((text) => endpointText(parseSeed(text))),
      known: (options.known ?? []).filter(isAddress),
      listen: [options.listen.address, options.listenIpv6 ?? []]
        .flat()
        .map((address) => endpointText({ address, port: options.listen.port })),
      onEvent: (event) => {
        for (const listener of this.#listeners) listener(event)
      },
      processorMs: options.processorMs,
      onSetting: (setting) => {
        for (const listener of this.#settingListeners) listener(setting)
      },
    })
    if (options.allowList !== undefined) this.setAllowList(options.allowList)
    if (options.saved !== undefined) this.#restore(options.saved)
  }

  #restore({ pages, ageMs }: NonNullable<MembershipOptions['saved']>): void {
    for (const page of pages) {
      const verdict = decodeMessage(page)
      if (verdict.ok && verdict.message.type === 'push') this.#peer.restore(verdict.message.delta, ageMs)
    }
  }

  async start(): Promise<void> {
    await this.#network.start(this.#peer.handlers)
    this.#running = true
    this.#peer.begin()
  }

  async stop(leave: boolean): Promise<void> {
    if (this.#running && leave) await this.#announceLeave()
    this.#running = false
    this.#peer.stop()
    await this.#network.stop()
  }

  members(): Member[] {
    return this.#peer.core.members(this.#now())
  }

  setRecord(record: OwnRecord): void {
    this.#peer.setRecord(record)
  }

  setLoad(report: LoadReport): void {
    this.#peer.setLoad(report)
  }

  onEvent(listener: (event: MembershipEvent) => void): () => void {
    this.#listeners.add(listener)
    return () => this.#listeners.delete(listener)
  }

  onTick(listener: () => void): () => void {
    this.#tickListeners.add(listener)
    return () => this.#tickListeners.delete(listener)
  }

  lastExchangeAgeMs(): number {
    return this.#peer.core.lastExchangeAgeMs(this.#now())
  }

  isStale(): boolean {
    return this.#peer.core.isStale(this.#now())
  }

  version(): number {
    return this.#peer.core.version
  }

  setKeys(keys: readonly Uint8Array[]): void {
    this.#peer.renew(this.#network.setKeys(keys), RENEW_MS)
  }

  linksByKey(): number[] {
    return this.#network.connectionsByKey()
  }

  setAllowList(ids: readonly string[] | undefined): void {
    this.#allowed = ids === undefined ? undefined : new Set([...ids, this.id])
    this.#network.setAllowList(ids)
    this.#peer.expel()
  }

  discovered(address: string): void {
    if (isAddress(address)) this.#peer.discovered(address)
  }

  addresses(): { id: string; address: string }[] {
    return this.#peer.addresses()
  }

  forget(id: string, incarnation: number): boolean {
    return this.#peer.forget(id, incarnation)
  }

  recall(id: string): boolean {
    return this.#peer.recall(id)
  }

  forgotten(): ForgottenMember[] {
    return this.#peer.core.dismissed.flatMap((signed) => {
      const reading = readRecord(signed)
      return reading.ok ? [{ record: reading.parsed.record, signed }] : []
    })
  }

  outlive(incarnation: number): void {
    this.#peer.outlive(incarnation)
  }

  saved(): Uint8Array[] {
    return this.#peer.core.saved(this.#now()).map((delta) => encodeMessage({ type: 'push', delta, wants: [] }))
  }

  settings(): Setting[] {
    return this.#peer.core.settings()
  }

  writeSetting(name: string, value: Uint8Array): Setting {
    this.#peer.writeSetting(name, value, Date.now())
    return this.settings().find((setting) => setting.name === name)!
  }

  onSetting(listener: (setting: Setting) => void): () => void {
    this.#settingListeners.add(listener)
    return () => this.#settingListeners.delete(listener)
  }

  ask(
    id: string,
    { name, responseBytes }: Topic<unknown>,
    request: Uint8Array,
    timeoutMs: number,
  ): Promise<Uint8Array> {
    return new Promise((resolve, reject) => {
      const done = (outcome: RpcOutcome): void => {
        if (outcome.ok) return resolve(outcome.content)
        const [code, remedy] = ASK_ERRORS[outcome.failure]
        reject(new GossipError(code, `${id} did not answer the ${name} request: ${outcome.text}`, remedy))
      }
      this.#peer.ask(id, name, request, timeoutMs, done, responseBytes)
    })
  }

  onAsk<Request>({ name, requestBytes, read }: Topic<Request>, handler: RpcHandler<Request>): () => void {
    const answerer: RpcCallback = (from, bytes, reply, signal, cpuAccount) => {
      const request = read(bytes)
      if (request === undefined) return reply({ ok: false, text: NOT_UNDERSTOOD })
      Promise.resolve(handler(from, request, signal, cpuAccount)).then(
        (content) => reply({ ok: true, content }),
        (error: unknown) => reply({ ok: false, text: String(error) }),
      )
    }
    return this.#peer.serve(name, answerer, requestBytes)
  }

  async observeAddress(id: string, isPreferred?: (address: string) => boolean): Promise<ObservedAddress | undefined> {
    const link = this.#peer.linkTo(id)
    const member = this.#peer.core.member(this.#now(), id)
    if (link === undefined || member === undefined || !isIpv4(link.host)) return undefined
    const answersAt = async (host: string) =>
      (await this.identify(`${host}:${member.record.gossipPort}`, SIGHT_MS)) === id
    const { host: address, isDialled } = link
    const other = isPreferred?.(address) === false ? this.#network.hostsOf(id).find(isPreferred) : undefined
    if (other !== undefined && (await answersAt(other))) return { address: other, answers: true }
    return { address, answers: isDialled || (await answersAt(address)) }
  }

  async identify(endpoint: string, timeoutMs: number): Promise<string | undefined> {
    return this.#running ? this.#network.identify(endpoint, timeoutMs) : undefined
  }

  counters(): PeerCounters {
    return this.#peer.counters()
  }

  async #announceLeave(): Promise<void> {
    const deadline = this.#now() + this.#config.leaveTimeoutMs
    this.#peer.leave()
    while (this.#peer.leaveAcksPending > 0 && this.#now() < deadline) {
      await new Promise((resolve) => setTimeout(resolve, FAREWELL_POLL_MS))
    }
  }
}

function isAddress(text: string): boolean {
  return readEndpoint(text) !== undefined
}
