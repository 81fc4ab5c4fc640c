/**
 * A simulated server with DPR installed. Like systemd, it keeps the daemon and the backend server running. A fault
 * *holds* a unit down, so that faults can overlap in any way.
 */
import { createPrivateKey, createPublicKey, hash } from 'node:crypto'
import { parseIdentity } from '../../../gossip/members/identity.ts'
import type { WebResponse } from '../../../node/host/checks/check-basics.ts'
import type { Random } from '../../simulate/random.ts'
import { SimulatedFilters } from '../datapath/filters.ts'
import { configOf, type NodeSpec } from '../spec.ts'
import { SimulatedProcess } from '../time/scheduler.ts'
import { runServer } from '../traffic/server.ts'
import type { World } from '../world.ts'
import { SimulatedEngine } from './container-engine.ts'
import { SimulatedDaemon } from './daemon.ts'
import { Stack } from './stack.ts'

/** `RestartSec` of the systemd unit. */
const RESTART_MS = 200
/** The DER encoding of an Ed25519 key up to its seed (RFC 8410), and libp2p's encoding up to the key pair. */
const PKCS8_PREFIX = Buffer.from('302e020100300506032b657004220420', 'hex')
const LIBP2P_PREFIX = Buffer.from('08011240', 'hex')

export class SimulatedNode {
  readonly name: string
  readonly spec: NodeSpec
  /** The contents of the files, by path. */
  readonly disk = new Map<string, Buffer>()
  readonly engine = new SimulatedEngine()
  /** The content of config.yaml. */
  config: Record<string, unknown>
  bootId = ''
  stack!: Stack
  filters!: SimulatedFilters
  /** The latest daemon and server, which may have exited. */
  daemon: SimulatedDaemon | undefined
  server: SimulatedProcess | undefined
  /** Whether the database on this node is the primary. */
  isPrimary: boolean
  /** What a `web` check of the server observes. */
  response: WebResponse = { status: 200 }
  /** Whether an operator has taken the node out of service. */
  isDrained = false
  /** When the drain of the operator's stop times out. The node then ends its connections, and takes no new ones. */
  stopsMs = Infinity
  /** How long the kernel takes to verify the eBPF programs, which blocks the daemon. */
  verifyMs = 0
  /** Whether writes outside /run fail. */
  isDiskFull = false
  /** The duration of each write on a slow disk. */
  writeMs: number | undefined
  /** File operations wait while this is true. */
  isDiskStuck = (_path: string, _access: 'read' | 'write'): boolean => false
  readonly #world: World
  readonly #random: Random
  readonly #holds = { power: 0, daemon: 0, server: 0 }
  #unplugs = 0
  #boots = 0

  constructor(world: World, spec: NodeSpec) {
    this.#world = world
    this.name = spec.name
    this.spec = spec
    this.config = configOf(world.spec, spec)
    this.isPrimary = spec.number === 1
    this.#random = world.random(spec.name)
    const clusterKey = `/key/swarm/psk/1.0.0/\n/base16/\n${hash('sha256', `cluster ${world.seed}`)}\n`
    this.disk.set('/etc/dpr/cluster.key', Buffer.from(clusterKey))
    const identity = identityOf(`${spec.name} ${world.seed}`)
    this.disk.set('/var/lib/dpr/identity.key', identity)
    // The site has served before, so no daemon waits for peers as at a first start.
    const past = { clusterKeys: [], hasServed: true, isUpgraded: true, source: 'unknown', hasLists: false }
    this.disk.set('/var/lib/dpr/cluster.json', Buffer.from(JSON.stringify({ version: 1, value: past })))
    world.names.set(parseIdentity(identity).id, spec.name)
    this.#boot()
  }

  /** Whether the node has power, and exchanges frames with the router. */
  get isConnected(): boolean {
    return this.stack.hasPower && this.#world.topology.reachesRouter(this.name)
  }

  /** Whether the daemon has started, and is neither stalled nor gone. */
  get hasDaemon(): boolean {
    return this.daemon?.isReady === true && this.daemon.process.state === 'running'
  }

  /** Keeps a unit from starting. @returns a function that lets it start again */
  hold(unit: 'power' | 'daemon' | 'server'): () => void {
    this.#holds[unit]++
    return () => {
      if (--this.#holds[unit] > 0) return
      if (unit === 'power' && !this.stack.hasPower) this.#boot()
      else this.#startUnits()
    }
  }

  /** Ends a unit at once, and holds it. */
  kill(unit: 'power' | 'daemon' | 'server'): () => void {
    if (unit === 'power') this.stack.hasPower = false
    if (unit !== 'server') this.daemon?.process.exit()
    if (unit !== 'daemon') this.server?.exit()
    return this.hold(unit)
  }

  /** Takes the carrier from all NICs, also after a reboot. @returns a function that restores it */
  unplug(): () => void {
    this.#unplugs++
    this.stack.hasCarrier = false
    return () => {
      if (--this.#unplugs === 0) this.stack.hasCarrier = true
    }
  }

  #boot(): void {
    const { topology, scheduler } = this.#world
    for (const path of this.disk.keys()) if (path.startsWith('/run/')) this.disk.delete(path)
    this.bootId = `${this.name}-boot-${++this.#boots}`
    this.stack = new Stack(this.name, topology.nics.get(this.name)!, scheduler, this.#random)
    this.stack.hasCarrier = this.#unplugs === 0
    this.filters = new SimulatedFilters(this.stack)
    this.stack.filters = this.filters
    this.stack.after(0, () => this.#startUnits())
  }

  #startUnits(): void {
    const { stack } = this
    if (!stack.hasPower) return
    if (this.#holds.server === 0 && (this.server?.state ?? 'exited') === 'exited') {
      this.server = new SimulatedProcess(this.#world.scheduler)
      runServer(this.name, this.#world.spec.services, stack, this.server)
    }
    if (this.#holds.daemon === 0 && (this.daemon?.process.state ?? 'exited') === 'exited') {
      this.daemon = new SimulatedDaemon(this.#world, this)
      this.daemon.process.onExit(() => stack.after(RESTART_MS, () => this.#startUnits()))
    }
  }
}

function identityOf(seed: string): Buffer {
  const secret = hash('sha256', seed, 'buffer')
  const key = createPrivateKey({ key: Buffer.concat([PKCS8_PREFIX, secret]), format: 'der', type: 'pkcs8' })
  return Buffer.concat([
    LIBP2P_PREFIX,
    secret,
    createPublicKey(key).export({ format: 'der', type: 'spki' }).subarray(-32),
  ])
}
