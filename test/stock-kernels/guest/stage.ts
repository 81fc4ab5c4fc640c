/**
 * The lab inside the VM, with servers, clients, and daemons that the checks start and stop. Every node redirects all
 * new connections.
 */
import assert from 'node:assert/strict'
import { readFileSync, writeFileSync } from 'node:fs'
import { hostConfig } from '../../../lab/files.ts'
import { serviceAddressesOf } from '../../../lab/spec.ts'
import { labUp } from '../../../lab/up.ts'
import type { Lab } from '../../../lab/lab.ts'
import { hostState, startNode, stopNode, writeConfig, type End, type TestDaemon } from '../../integration/hosts.ts'
import { untilPasses } from '../../patience.ts'
import { connectByNics, type Wiring } from './nics.ts'
import { Connection, serve } from './traffic.ts'

/** Options of daemons that a supervisor starts again, so SIGTERM asks for a restart. */
const SUPERVISED = { wrapper: ['env', 'DPR_SUPERVISED=1'] }
/** Exit code of a daemon that was told to stop, for its supervisor. */
const STOPPED = 80
/** Time limit for the start of three daemons at once, on a processor that takes a nanosecond for each instruction. */
const START_MS = 120_000

/** Kind of an address: a VIP or a node IP, of either family. */
export type AddressKind = 'published' | 'published6' | 'own' | 'own6'

type Settings = Readonly<Record<string, unknown>>

/** IPv6 address that a check may give a host of the first segment. */
export const nodeIpv6Of = (host: string): string => `2001:db8:0:1::${host.slice(1)}`

export class Stage {
  readonly lab: Lab
  readonly #daemons = new Map<string, TestDaemon>()
  /** VIPs in each host's configuration, IPv4 first. Each address family fails back separately. */
  readonly #encryption = new Map<string, unknown>()
  readonly #vips = new Map<string, readonly string[]>()
  /** Pictures of the hosts before the first daemon. */
  readonly #pictures: ReadonlyMap<string, object>
  /** Number of bytes of each host's log that were shown. */
  readonly #shown = new Map<string, number>()

  private constructor(lab: Lab, pictures: ReadonlyMap<string, object>) {
    this.lab = lab
    this.#pictures = pictures
  }

  static async build(wiring: Wiring): Promise<Stage> {
    const options = {
      segments: wiring.segments,
      hostsPerSegment: wiring.drivers.length / wiring.segments,
      policy: 'router',
      family: 'both',
    } as const
    const lab = await labUp({ name: 'vm', ...options, daemons: false, servers: false, progress: console.error })
    await connectByNics(lab, wiring)
    return Stage.of(lab)
  }

  /** Starts the servers of a lab that has neither servers nor daemons, and moves this thread to the client's namespace. */
  static async of(lab: Lab): Promise<Stage> {
    serve(lab)
    const pictures = new Map<string, object>()
    for (const { name } of lab.hosts) pictures.set(name, await hostState(lab, name))
    return new Stage(lab, pictures)
  }

  /** Starts daemons side by side, and waits until they steer and know each other. */
  async start(hosts: readonly string[], changes: Settings | ((host: string) => Settings) = {}): Promise<void> {
    const policy = { name: 'router', slowStartMs: 0 }
    for (const host of hosts) {
      const file = this.lab.paths(host).config
      const plan = this.lab.host(host)
      const settings = typeof changes === 'function' ? changes(host) : changes
      this.#vips.set(host, (settings['published'] as string[] | undefined) ?? serviceAddressesOf(plan))
      this.#encryption.set(host, settings['encryption'] ?? this.lab.spec.encryption)
      writeFileSync(file, hostConfig(this.lab.spec, plan))
      const config = writeConfig(this.lab, host, file, { policy, datapath: {}, ...settings })
      this.#daemons.set(host, startNode(this.lab, host, { ...SUPERVISED, config }))
    }
    console.error(`started ${hosts.join(' ')}`)
    await this.untilReady()
  }

  async untilReady(): Promise<void> {
    const ended = [...this.#daemons].map(async ([host, daemon]) => {
      await daemon.ended
      throw new Error(`the daemon of ${host} has ended: ${daemon.stderr()}`)
    })
    await Promise.race([untilPasses(() => this.#assertReady(), { withinMs: START_MS, everyMs: 500 }), ...ended])
  }

  /**
   * Asserts that every daemon steers, announces its own address, which others may have had meanwhile, and may send new flows to
   * every other with the same encryption.
   */
  async #assertReady(): Promise<void> {
    for (const [host, daemon] of this.#daemons) {
      const { pid, steering, announces } = await this.lab.status(host)
      assert.deepEqual({ pid, steering }, { pid: daemon.pid, steering: 'on' }, host)
      for (const address of this.#vips.get(host)!) assert.ok(announces.includes(address), `${host}: ${address}`)
      const others = (await this.lab.peers(host)).filter(({ self }) => !self)
      const ready = others.filter(({ status, eligible }) => status === 'alive' && eligible)
      const alike = [...this.#daemons.keys()].filter((one) => this.#encryption.get(one) === this.#encryption.get(host))
      assert.equal(ready.length, alike.length - 1, `${host} may send flows to ${ready.length} others`)
    }
  }

  #daemon(host: string): TestDaemon {
    const daemon = this.#daemons.get(host)
    assert.ok(daemon, `${host} has no daemon`)
    return daemon
  }

  /** Ends a daemon in one way or the other, and starts it again, with these changes to its configuration. */
  async again(host: string, signal: 'SIGTERM' | 'SIGKILL', changes?: Settings): Promise<void> {
    const end: End = await stopNode(this.#daemon(host), signal)
    assert.deepEqual(end, signal === 'SIGTERM' ? { code: 0, signal: null } : { code: null, signal })
    await this.start([host], changes)
  }

  /** Ends a daemon for now. */
  async kill(host: string): Promise<void> {
    await stopNode(this.#daemon(host), 'SIGKILL')
    this.#daemons.delete(host)
  }

  /** Runs a command in the namespace of a host, or of another node of the lab. @returns what it prints */
  async run(node: string, command: string): Promise<string> {
    const { code, stdout, stderr } = await this.lab.exec(node, ['sh', '-c', command])
    assert.equal(code, 0, `${command}: ${stderr}`)
    return stdout
  }

  /** Stops all daemons at once, so that none waits for another to take its addresses. */
  async stop(): Promise<void> {
    const daemons = [...this.#daemons.values()]
    this.#daemons.clear()
    const ends = await Promise.all(daemons.map((daemon) => stopNode(daemon, 'SIGINT')))
    for (const { code } of ends) assert.equal(code, STOPPED)
  }

  /** Stops all daemons. Their hosts must be as they were found. */
  async stopAndCompare(): Promise<void> {
    const hosts = [...this.#daemons.keys()]
    assert.notEqual(hosts.length, 0, 'no daemon is running')
    await this.stop()
    for (const host of hosts) {
      const [before, now] = [linesOf(this.#pictures.get(host)!), linesOf(await hostState(this.lab, host))]
      const added = now.filter((line) => !before.includes(line))
      const removed = before.filter((line) => !now.includes(line))
      assert.deepEqual({ added, removed }, { added: [], removed: [] }, host)
    }
  }

  /** Opens a connection to an address of `entryNode` that `host` serves; a daemon that has just started may need a moment for it. */
  connection(entryNode: string, host: string, kind: AddressKind = 'published'): Promise<Connection> {
    const { address: own, published6 } = this.lab.host(entryNode)
    const published = this.#vips.get(entryNode)!
    const address = { own, own6: nodeIpv6Of(entryNode), published: published[0]!, published6: published6[0]! }[kind]
    return untilPasses(async () => {
      const connection = await Connection.open(address)
      if (connection.host === host) return connection
      connection.close()
      throw new Error(`${address} is served by ${connection.host}, never by ${host}`)
    })
  }

  /** Lines that the daemons have logged since the last call. */
  newLogs(): string {
    const parts = this.lab.hosts.map(({ name }) => {
      const text = readOr(this.lab.paths(name).daemonLog)
      const newLogs = text.slice(this.#shown.get(name) ?? 0)
      this.#shown.set(name, text.length)
      return newLogs === '' ? '' : `── log of ${name}\n${newLogs}`
    })
    return parts.join('')
  }
}

/** Lines of a picture: a few that differ say more than all of them. */
function linesOf(picture: object): string[] {
  return Object.entries(picture).flatMap(([part, text]) => `${text}`.split('\n').map((line) => `${part}: ${line}`))
}

function readOr(file: string): string {
  try {
    return readFileSync(file, 'utf8')
  } catch {
    return ''
  }
}
