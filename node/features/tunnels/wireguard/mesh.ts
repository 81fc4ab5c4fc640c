/**
 * This node's end of the WireGuard mesh: the WireGuard device, one peer per member with encryption, and the ingress
 * device for decrypted packets. The mesh tracks the member list and re-creates missing devices. If re-creating a device
 * fails, no packets are sent to members that need encryption, and `dpr status` shows the reason. The mesh never falls
 * back to plaintext.
 */
import { setTimeout as sleep } from 'node:timers/promises'
import {
  openWgIngress,
  openWireguard,
  readWireguard,
  setPeers,
  setPrivateKey,
  WIREGUARD_BYTES,
  type PeerState,
  type WgIngress,
  type WireguardKind,
  type WireguardPeer,
} from '../../../../datapath/host/wireguard.ts'
import { doubledMs } from '../../../../system/backoff.ts'
import { HostError } from '../../../../system/errors.ts'
import { createCommands, type Commands } from '../../../../system/linux/command.ts'
import { boottimeMs } from '../../../../system/linux/libc.ts'
import type { KernelLink } from '../../../../system/linux/links.ts'
import { parseMac } from '../../../../system/ip/bytes.ts'
import type { SnapshotWireguard } from '../../../../datapath/snapshot.ts'
import { hostOf } from '../../../../gossip/endpoint.ts'
import type { Member } from '../../../../gossip/types.ts'
import type { Config } from '../../../base/config/keys.ts'
import type { EncryptionJson } from '../../../base/schema/control-api.ts'
import { STARTUP_HOLD_MS } from '../../../base/constants.ts'
import type { RecordedEvent } from '../../../base/event-log.ts'
import { createTurns } from '../../../../system/turns.ts'
import { Saver } from '../../../host/files/saver.ts'
import type { Logger } from '../../../base/log.ts'
import type { Warnings } from '../../../base/warnings.ts'
import { createWireguardKey, loadOrCreateWireguardKey, type Keep, type WireguardKey } from './key-file.ts'
import { Handshakes, KeyOrigins, peersOf, type MemberPeer } from './peers.ts'
import { encryptionOf, encryptsByDefault, type EncryptionKeys } from '../../../base/config/encryption.ts'

/** Initial retry delay for a device that cannot be created or keeps disappearing. Doubles with each failure. */
const RETRY_MS = 1_000
const RETRY_MS_MAX = 30_000
/** The failure count resets after a device has been up for this long. */
const STABLE_AFTER_MS = 60_000
const HANDSHAKES_EVERY_MS = 15_000
/** Interval for reading the handshakes while the first one with a peer decides whether the two nodes encrypt. */
const TRIAL_EVERY_MS = 1_000
/** Time allowed for a newly alive member to add this node as a WireGuard peer. */
const ACQUAINTANCE_MS = 30_000
/** Time allowed for a new public key to reach all members. */
const KEY_PROPAGATION_MS = 500
/** Name suffix of the WireGuard ingress device. */
const WG_INGRESS = '-in'

export interface MeshSetup {
  config: EncryptionKeys & Pick<Config, 'stateDirectory' | 'wireguard'>
  /** Whether the node has a new identity. It then also gets a new WireGuard key. */
  isNewNode: boolean
  /** Whether a service keeps the WireGuard port, because it had the port before this node tried to encrypt. */
  isPortServed?: boolean
  log: Logger
  warnings: Warnings
  note: (event: RecordedEvent) => void
}

export interface MeshOptions extends MeshSetup {
  scope: EncryptionJson['scope']
  key: WireguardKey
  commands: Commands
  /** Monotonic clock, as for `statusSinceMs` of members, ms. */
  now: () => number
}

/** Current inputs for `tick`. */
export interface MeshInputs {
  members: () => readonly Member[]
  /** Version of the member list. */
  version: number
  /** Smallest MTU of this host's interfaces, bytes. */
  mtu: number
  /** Addresses to use instead of the peers' public ones, by peer id. The same object until one changes. */
  privateAddresses?: ReadonlyMap<string, string>
}

/**
 * Creates the mesh. Returns undefined if encryption is off.
 * @throws NodeError E_WIREGUARD_KEY
 */
export async function makeMesh(setup: MeshSetup): Promise<WireguardMesh | undefined> {
  const { log, warnings } = setup
  const { stateDirectory } = setup.config
  const encryption = encryptionOf(setup.config)
  if (encryption === 'none') return undefined
  const saverOptions = {
    about: 'wireguard-key',
    harm: 'cannot save the WireGuard key, so it would change at the next start',
    log,
    warnings,
  }
  const keep: Keep = (write) => new Saver({ write, ...saverOptions }).save().catch(() => undefined)
  const key = await (setup.isNewNode ? createWireguardKey : loadOrCreateWireguardKey)(stateDirectory, keep)
  return new WireguardMesh({ ...setup, scope: encryption, key, commands: createCommands(), now: boottimeMs })
}

export class WireguardMesh {
  /** Names of the interfaces that the mesh creates. */
  readonly devices: readonly string[]
  readonly #creating = createTurns()
  readonly #options: MeshOptions
  readonly #startedMs: number
  readonly #origins = new KeyOrigins()
  #key: WireguardKey
  #kind: WireguardKind | undefined
  #wgIngress: WgIngress | undefined
  #snapshot: SnapshotWireguard | undefined
  #mtu = 0
  /** The peers configured on the device: endpoint and allowed IP by public key. */
  #has = new Map<string, string>()
  /** Number of live members with encryption. */
  #liveCount = 0
  /** The member list version last applied to the device. */
  #followed = ''
  #privateAddresses: MeshInputs['privateAddresses']
  /** The operation in progress. Only one runs at a time. */
  #doing: Promise<void> | undefined
  /** Whether the devices may be out of sync and must be reopened. */
  #needsReopen = false
  #isStopped = false
  #openedMs = -Infinity
  /** Number of consecutive failures. */
  #failures = 0
  #retryMs = -Infinity
  #handshakesMs: number
  readonly #handshakes = new Handshakes(HANDSHAKES_EVERY_MS)
  /** The device's peers as last read, and the keys among them whose handshake is too old. */
  #seen: ReadonlyMap<string, PeerState> = new Map()
  #stale: ReadonlySet<string> = new Set()
  #recentPeers: ReadonlySet<string> = new Set()
  #provenPeers: ReadonlySet<string> = new Set()
  /** Time until which the handshakes are read often, because a peer on trial has just been added. */
  #trialUntilMs = -Infinity
  #trialMs = -Infinity

  constructor(options: MeshOptions) {
    const { device } = options.config.wireguard
    this.devices = [device, `${device}${WG_INGRESS}`]
    this.#options = options
    this.#key = options.key
    this.#startedMs = options.now()
    this.#handshakesMs = this.#startedMs
  }

  get publicKey(): string {
    return this.#key.publicKey
  }

  /**
   * The public key to advertise at startup. Undefined for a node's first key, which is advertised only once the node
   * can receive encrypted packets. Peers send plaintext until then. Any later key is advertised immediately, because
   * peers that already encrypt must never fall back to plaintext.
   */
  get publicKeyBefore(): string | undefined {
    return this.#options.key.isFirst ? undefined : this.publicKey
  }

  /** The WireGuard ingress device, or undefined while it does not exist. */
  get wgIngress(): WgIngress | undefined {
    return this.#wgIngress
  }

  /** Mesh state for the datapath. Returns the same object until something changes. */
  get snapshot(): SnapshotWireguard | undefined {
    return this.#snapshot
  }

  /** Ids of the peers with a recent handshake; undefined without a device. */
  get handshakes(): ReadonlySet<string> | undefined {
    return this.#snapshot?.ifindex ? this.#recentPeers : undefined
  }

  /** Ids of the peers with which this daemon has ever seen a handshake on trial. The same object until it changes. */
  get provenPeers(): ReadonlySet<string> {
    return this.#provenPeers
  }

  /**
   * Opens the devices at the daemon's start. A node whose file does not ask for encryption starts without them too, and
   * `tick` tries again.
   * @throws like `open`
   */
  async start(mtu: number): Promise<void> {
    try {
      await this.open(mtu)
    } catch (error) {
      if (!encryptsByDefault(this.#options.config)) throw error
      this.#failed(error)
    }
  }

  /**
   * Creates the devices, or adopts those left by the previous daemon.
   * @param mtu as in MeshInputs
   * @throws HostError see openWireguard and openWgIngress
   */
  async open(mtu: number): Promise<void> {
    const { commands, config, now } = this.#options
    const [device, wgIngressName] = this.devices as [string, string]
    const [lack] = await commands.missing(['wg'])
    if (lack !== undefined) throw lack
    if (this.#options.isPortServed === true) {
      const what = `WireGuard cannot listen on UDP port ${config.wireguard.port}: a service has that port`
      throw new HostError('E_WIREGUARD', what, 'Choose another wireguard.port, and restart the daemon.')
    }
    this.#mtu = mtu
    const size = mtu - WIREGUARD_BYTES
    const { privateKey, publicKey } = this.#key
    const settings = { privateKey, publicKey, port: config.wireguard.port, mtu: size }
    const { kind, ifindex, peers } = await openWireguard(commands, device, settings)
    const wgIngress = await openWgIngress(commands, wgIngressName, { name: device, ifindex }, size)
    this.#has = new Map([...peers].map(([key, peer]) => [key, `${peer.endpoint} ${peer.allowedIps}`]))
    this.#seen = peers
    this.#followed = ''
    this.#needsReopen = false
    this.#kind = kind
    this.#wgIngress = wgIngress
    this.#openedMs = now()
    this.#snapshot = { ifindex, mtu: size, wgIngress: { ifindex: wgIngress.ifindex, mac: parseMac(wgIngress.mac) } }
  }

  #peersOf(members: readonly Member[]): ReadonlyMap<string, MemberPeer> {
    return peersOf(members, this.#origins.note(members), this.#privateAddresses)
  }

  /** Adds these members as WireGuard peers without removing any. @throws HostError E_HOST_COMMAND */
  async addPeers(members: readonly Member[]): Promise<void> {
    if (this.#snapshot !== undefined) await this.#follow(this.#peersOf(members), false)
  }

  /** Updates `handshakes` and `provenPeers` from the last reading of the device. */
  noteHandshakes(members: readonly Member[]): void {
    const peers = [...this.#peersOf(members).values()]
    const recent = peers.filter(
      ({ publicKey }) => this.#seen.get(publicKey)?.handshakeAt && !this.#stale.has(publicKey),
    )
    this.#recentPeers = new Set(recent.map(({ id }) => id))
    const proven = recent.filter(({ id, keepaliveSeconds }) => keepaliveSeconds && !this.#provenPeers.has(id))
    if (proven.length === 0) return
    const listed = this.#provenPeers.intersection(new Set(members.map(({ record }) => record.id)))
    this.#provenPeers = new Set([...listed, ...proven.map(({ id }) => id)])
  }

  /** Detects a deleted device. @param interfaces the host's interfaces as listed by the kernel; returned unchanged */
  checkDevices(interfaces: KernelLink[]): KernelLink[] {
    const snapshot = this.#snapshot
    const wgIngress = this.#wgIngress
    if (snapshot === undefined || wgIngress === undefined || snapshot.ifindex === 0) return interfaces
    const exists = (device: { ifindex: number }) => interfaces.some(({ ifindex }) => ifindex === device.ifindex)
    const isThere = exists(snapshot)
    if (isThere && exists(wgIngress)) return interfaces
    // If an operation is in progress, only mark the devices, so that a later `tick` call reopens them.
    if (this.#doing === undefined) this.#lost(isThere ? wgIngress.name : this.devices[0]!)
    else this.#needsReopen = true
    return interfaces
  }

  /** Syncs the device with the member list. Cheap if nothing has changed, so it can be called often. */
  tick({ members, version, mtu, privateAddresses }: MeshInputs): void {
    const nowMs = this.#options.now()
    if (this.#doing !== undefined || this.#isStopped || nowMs < this.#retryMs) return
    if (this.#needsReopen || !this.#snapshot?.ifindex || mtu !== this.#mtu) {
      this.#do(async () => {
        await this.open(mtu)
        this.#options.warnings.clear('wireguard-failed')
      })
      return
    }
    if (privateAddresses !== this.#privateAddresses) this.#followed = ''
    this.#privateAddresses = privateAddresses
    // Do not remove peers right after startup, because the member list may still be incomplete.
    const isComplete = nowMs - this.#startedMs > STARTUP_HOLD_MS
    const membership = `${version} ${isComplete}`
    if (membership !== this.#followed) {
      this.#do(async () => {
        await this.#follow(this.#peersOf(members()), isComplete)
        this.#followed = membership
      })
    } else if (nowMs - this.#handshakesMs > HANDSHAKES_EVERY_MS) {
      this.#handshakesMs = nowMs
      this.#do(() => this.#checkHandshakes(members(), nowMs))
    } else if (nowMs < this.#trialUntilMs && nowMs - this.#trialMs >= TRIAL_EVERY_MS) {
      this.#trialMs = nowMs
      this.#do(async () => {
        const { peers } = await readWireguard(this.#options.commands, this.devices[0]!)
        const isSame = (key: string): boolean => peers.get(key)?.handshakeAt === this.#seen.get(key)?.handshakeAt
        this.#stale = new Set(this.#stale.values().filter(isSame))
        this.#seen = peers
        this.noteHandshakes(members())
      })
    }
  }

  /**
   * Rotates this node's key pair. Tunnels pause briefly until all members have the new key and have completed a
   * handshake.
   * @param publish advertises the new public key to the cluster
   * @returns the old and new public keys
   * @throws NodeError E_FILE_UNWRITABLE, HostError E_HOST_COMMAND
   */
  async rotate(publish: (publicKey: string) => void): Promise<{ before: string; publicKey: string }> {
    const { config, commands, note } = this.#options
    const [device] = this.devices as [string]
    const key = await this.#creating(() => createWireguardKey(config.stateDirectory))
    while (this.#doing !== undefined) await this.#doing
    const before = this.#key.publicKey
    this.#key = key
    const change = async (): Promise<void> => {
      publish(key.publicKey)
      await sleep(KEY_PROPAGATION_MS)
      await setPrivateKey(commands, device, key.privateKey)
      // Remove and re-add all peers. A new peer gets a handshake immediately, but an existing one would wait for its
      // timer.
      await setPeers(commands, device, { gone: [...this.#has.keys()], wanted: [] })
      this.#has.clear()
      this.#followed = ''
    }
    const changing = change()
    this.#doing = changing.catch(() => void (this.#needsReopen = true)).finally(() => (this.#doing = undefined))
    await changing
    note({ type: 'wireguard', why: 'key pair rotated on request' })
    return { before, publicKey: key.publicKey }
  }

  /** Stops syncing. The devices stay in place. */
  async stop(): Promise<void> {
    this.#isStopped = true
    await this.#doing
  }

  status(): EncryptionJson {
    const { config, scope } = this.#options
    const { wireguard } = config
    return {
      scope,
      by: this.#snapshot?.ifindex === 0 ? null : (this.#kind ?? null),
      device: wireguard.device,
      port: wireguard.port,
      publicKey: this.publicKey,
      peers: this.#liveCount,
    }
  }

  #lost(name: string): void {
    const { note, warnings } = this.#options
    this.#retryLater()
    this.#snapshot = { ...this.#snapshot!, ifindex: 0 }
    // Remove the ingress device from the host plan, which cannot be applied with a missing interface.
    if (name === this.devices[1]) this.#wgIngress = undefined
    this.#has.clear()
    const isEnded = name === this.devices[0] && this.#kind === 'wireguard-go'
    const why = `${name} is missing${isEnded ? ': wireguard-go may have exited' : ''}`
    warnings.raise('wireguard-failed', `${why}: peers that require encryption are unreachable`)
    note({ type: 'wireguard', why })
  }

  /** Schedules the next attempt with exponential backoff. The first retry is immediate. */
  #retryLater(): void {
    const nowMs = this.#options.now()
    if (nowMs - Math.max(this.#openedMs, this.#retryMs) > STABLE_AFTER_MS) this.#failures = 0
    const pauseMs = this.#failures === 0 ? 0 : doubledMs([RETRY_MS, RETRY_MS_MAX], this.#failures - 1)
    this.#failures++
    this.#retryMs = nowMs + pauseMs
  }

  /** Runs one operation. A failure raises a warning and schedules a retry. */
  #do(step: () => Promise<void>): void {
    this.#doing = step()
      .catch((error: unknown) => this.#failed(error))
      .finally(() => (this.#doing = undefined))
  }

  #failed(error: unknown): void {
    const { warnings } = this.#options
    this.#needsReopen = true
    this.#retryLater()
    // Another program has the port or the device name. A retry could take them while that program restarts.
    if (this.#snapshot === undefined && error instanceof HostError && error.code === 'E_WIREGUARD')
      this.#retryMs = Infinity
    warnings.raise('wireguard-failed', error, { event: 'wireguard' })
  }

  async #follow(peers: ReadonlyMap<string, MemberPeer>, isComplete: boolean): Promise<void> {
    const { commands, warnings } = this.#options
    this.#liveCount = [...peers.values()].filter(({ isLiving }) => isLiving).length
    const gone = isComplete ? [...this.#has.keys()].filter((key) => !peers.has(key)) : []
    const wanted = [...peers.values()].filter((peer) => this.#has.get(peer.publicKey) !== textOf(peer))
    if (gone.length + wanted.length === 0) return
    const endsTrial = (peer: MemberPeer): boolean => this.#has.get(peer.publicKey)?.endsWith(TRIAL) === true
    const settings = wanted.map((peer) => ({ ...(endsTrial(peer) && { keepaliveSeconds: 0 }), ...peer }))
    await setPeers(commands, this.devices[0]!, { gone, wanted: settings })
    if (wanted.some(({ keepaliveSeconds }) => keepaliveSeconds))
      this.#trialUntilMs = this.#options.now() + ACQUAINTANCE_MS
    for (const key of gone) this.#has.delete(key)
    // WireGuard assigns an allowed IP to the peer that was configured with it last, so the previous peer loses it.
    const taken = new Set(wanted.map((peer) => textOf(peer).replace(TRIAL, '')))
    for (const [key, text] of this.#has) if (taken.has(text.replace(TRIAL, ''))) this.#has.set(key, '')
    for (const peer of wanted) this.#has.set(peer.publicKey, textOf(peer))
    warnings.clear('wireguard-failed')
  }

  /**
   * Finds alive members without a recent WireGuard handshake, then removes and re-adds them as peers. There are three
   * possible causes:
   * - The member's UDP port is blocked.
   * - A clock was set back. WireGuard rejects handshakes with an older timestamp than the last one (section 5.1) until
   *   the peer is re-added.
   * - Two members advertise the same public key, and this one lacks the private key. The other member is tried next.
   */
  async #checkHandshakes(members: readonly Member[], nowMs: number): Promise<void> {
    const { commands, warnings } = this.#options
    const peers = this.#peersOf(members)
    const [device] = this.devices as [string]
    const { peers: seen } = await readWireguard(commands, device)
    // WireGuard replies to the source of the latest packet, so one packet in flight can undo the move to a private address.
    const privateHosts = new Set(this.#privateAddresses?.values())
    const strayed = [...peers.values()].filter(
      ({ publicKey, endpoint }) => privateHosts.has(hostOf(endpoint)) && seen.get(publicKey)?.endpoint !== endpoint,
    )
    if (strayed.length > 0) await setPeers(commands, device, { gone: [], wanted: strayed })
    const missing = this.#handshakes.check(seen)
    this.#seen = seen
    this.#stale = missing
    this.noteHandshakes(members)
    const unresponsive = [...peers.values()].filter(
      ({ publicKey, aliveSinceMs }) =>
        aliveSinceMs !== undefined && nowMs - aliveSinceMs > ACQUAINTANCE_MS && missing.has(publicKey),
    )
    if (unresponsive.length === 0) {
      warnings.clear('wireguard-no-handshake')
      return
    }
    const names = unresponsive.map(({ name }) => name).join(', ')
    const why = `no WireGuard handshake with ${names}: check for a blocked UDP port or a clock that was set back`
    warnings.raise('wireguard-no-handshake', why, { event: 'wireguard-silent' })
    await setPeers(commands, device, { gone: unresponsive.map(({ publicKey }) => publicKey), wanted: [] })
    await setPeers(commands, device, { gone: [], wanted: unresponsive })
    const passedOver = unresponsive.filter(({ publicKey }) => this.#origins.passOver(publicKey, members))
    if (passedOver.length > 0) this.#followed = ''
  }
}

const TRIAL = ' on trial'

/** Formats a peer's endpoint and allowed IP as the device reports them, and marks a peer with keepalives. */
function textOf({ address, endpoint, keepaliveSeconds }: WireguardPeer): string {
  return `${endpoint} ${address}/32${keepaliveSeconds ? TRIAL : ''}`
}
