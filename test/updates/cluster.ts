/** The hosts of one cluster, each with its own Debian system, and clients that detect any loss during an upgrade. */
import { once } from 'node:events'
import { join } from 'node:path'
import { createInterface, type Interface } from 'node:readline'
import type { ChildProcess } from 'node:child_process'
import { SteadyClient, type SteadyLoad } from '../../lab/load/clients.ts'
import { epochMs, type SteadyEnded } from '../../lab/load/steady.ts'
import type { Lab } from '../../lab/lab.ts'
import { urlOf, type LabHostPlan } from '../../lab/spec.ts'
import { labDown, labUp } from '../../lab/up.ts'
import { DebianHost } from '../lab/package/debian-host.ts'
import { PREVIOUS_RELEASE } from '../older-version.ts'
import { eventually } from '../patience.ts'
import type { Call } from './callers-main.ts'
import type { ClusterPlan } from './plans.ts'
import type { SetUp, Supervisor } from './set-up.ts'

/** Numbers of connections that are held all the time. */
const CONNECTIONS = { echo: 48, receive: 16 }
/** Number of connections that send nothing during one upgrade, so that no packet restores their flow table entries. */
const IDLE_CONNECTIONS = 40
/** Time between two new connections. */
const CALL_EVERY_MS = 30
/**
 * Time limit of a new connection. Clients repeat a SYN after 1, 3, 7 and 15 s: connections that a slow start of a daemon delays
 * are not lost.
 */
const CALL_TIMEOUT_MS = 40_000
/** Port of a published service without a server: clients that ask for it must be told at once. */
const NOBODYS_PORT = 81
/** Time limit for the held connections to open or close on a busy machine. */
const SETTLE_MS = 120_000

/** Version of these sources in the form of Debian's; it sorts after all that were released. */
export const TODAY = '9999.0.0'
export type Version = typeof TODAY | typeof PREVIOUS_RELEASE

const SUPERVISE = `#!/bin/sh
export DPR_SUPERVISED=1
while :; do
  code=0
  dpr node start >>/var/log/dpr.log 2>&1 || code=$?
  [ $code != 80 ] || exit 0
  sleep 0.2
done
`

export class UpdatedHost {
  readonly setUps: readonly SetUp[]
  readonly plan: LabHostPlan
  readonly #supervisor: Supervisor
  readonly #debian: DebianHost

  constructor(setUps: readonly SetUp[], plan: LabHostPlan, supervisor: Supervisor, debian: DebianHost) {
    this.setUps = setUps
    this.plan = plan
    this.#supervisor = supervisor
    this.#debian = debian
  }

  get name(): string {
    return this.plan.name
  }

  /** Configures the host with the previous release, up to the start. @returns the cluster's key */
  async configure(key: string | undefined, seeds: readonly string[]): Promise<string> {
    const { address, published } = this.plan
    if (this.#supervisor === 'systemd') await this.#debian.untilBooted()
    if (!hasCheckout(this.setUps)) await this.#install(PREVIOUS_RELEASE)
    const given =
      key === undefined ? '' : `install -d /etc/dpr; umask 077; echo '${key}' >/etc/dpr/cluster.key; umask 022;`
    return this.#debian.run(`
      ${given}
      dpr init --node-address ${address} --published ${published.join(',')} --published-ranges 10.1.0.96/27 \\
        --services tcp/80,tcp/${NOBODYS_PORT} --seeds ${seeds.map((seed) => `${seed}:7600`).join(',')} >/dev/null
      # So that everybody's connections reach every host.
      sed -i 's/name: above-average/name: ring/' /etc/dpr/config.yaml
      cat /etc/dpr/cluster.key`)
  }

  async start(): Promise<void> {
    for (const { prepare = '' } of this.setUps)
      await this.#debian.runAside(`export SUPERVISOR=${this.#supervisor}; ${prepare}`)
    if (this.#supervisor === 'systemd') await this.#debian.runAside('systemctl enable --now dpr')
    else {
      this.#debian.run(`
        echo '${SUPERVISE}' >/usr/local/sbin/run-dpr; chmod 755 /usr/local/sbin/run-dpr
        setsid run-dpr >/dev/null 2>&1 </dev/null &`)
    }
  }

  /** Installs the next version, and waits until it runs. @returns the time since when it does, epoch ms */
  async update(version: Version): Promise<number> {
    const before = await this.#debian.status()
    if (hasCheckout(this.setUps)) {
      const change = version === TODAY ? 'mount --bind /mnt/checkout /opt/dpr' : 'umount --lazy /opt/dpr'
      await this.#debian.runAside(`${change}; systemctl restart dpr`)
    } else {
      await this.#install(version)
      if (this.#supervisor === 'loop') this.#debian.run(`kill ${before.pid}`)
    }
    const installed = this.#debian.run('dpr --version')
    await eventually(
      `what runs on ${this.name}`,
      () => this.#debian.status(),
      (now) => now.pid !== before.pid && installed.startsWith(`dpr ${now.version}`),
      { everyMs: 250 },
    )
    return epochMs()
  }

  #install(version: Version): Promise<string> {
    // dpkg needs a third of apt's CPU time, so only the host with systemd uses apt.
    const install = this.#supervisor === 'systemd' ? 'apt-get install -y --allow-downgrades' : 'dpkg --install'
    return this.#debian.runAside(`${install} /mnt/${version}.deb`)
  }

  /** Present state of the host's daemon, and the last lines of its log. */
  lastWords(): string {
    const log = this.#supervisor === 'systemd' ? 'journalctl -u dpr -o cat -n 15' : 'tail -n 15 /var/log/dpr.log'
    return this.#debian.run(`(dpr status; dpr peers; ${log}) 2>&1 || true`)
  }

  stop(): Promise<void> {
    return this.#debian.stop()
  }
}

/** A cluster of two hosts. */
export class UpdatedCluster {
  hosts: readonly UpdatedHost[] = []
  readonly #lab: Lab
  readonly #calls: Call[] = []
  #callers: ChildProcess | undefined
  #lines: Interface | undefined
  #held: SteadyClient | undefined
  /** Number of ended held connections that `losses` has reported. */
  #reported = 0

  private constructor(lab: Lab) {
    this.#lab = lab
  }

  /**
   * Starts a cluster: all hosts serve with the previous release, and the connections are open.
   * @param packages the directory of those that will be installed
   */
  static async start(name: string, plan: ClusterPlan, packages: string): Promise<UpdatedCluster> {
    const lab = await labUp({ name, segments: 1, hostsPerSegment: 2, daemons: false, family: '4' })
    const cluster = new UpdatedCluster(lab)
    try {
      await cluster.#startHosts(plan, packages)
      await cluster.#startClients()
      return cluster
    } catch (error) {
      console.error(cluster.lastWords())
      await cluster.stop()
      throw error
    }
  }

  async #startHosts({ hosts }: ClusterPlan, packages: string): Promise<void> {
    for (const [index, plan] of this.#lab.hosts.entries()) {
      const { supervisor, setUps } = hosts[index]!
      const init = supervisor === 'systemd' ? {} : { init: ['/bin/sleep', 'infinity'] }
      const checkout = hasCheckout(setUps) ? (['checkout-0.4.0'] as const) : []
      const options = { ...init, name: plan.name, network: plan.namespace }
      const debian = await DebianHost.start([...checkout, 'tools', 'bookworm'], packages, options)
      this.hosts = [...this.hosts, new UpdatedHost(setUps, plan, supervisor, debian)]
    }
    let key: string | undefined
    for (const host of this.hosts) {
      const others = this.#lab.hosts.filter(({ name }) => name !== host.name)
      key = await host.configure(
        key,
        others.map(({ address }) => address),
      )
    }
    await Promise.all(this.hosts.map((host) => host.start()))
  }

  async #startClients(): Promise<void> {
    const addresses = this.#lab.hosts.flatMap(({ published }) => published)
    const urls = addresses.flatMap((address) => [urlOf(address), `http://${address}:${NOBODYS_PORT}/`])
    const program = [join(import.meta.dirname, 'callers-main.ts'), String(CALL_EVERY_MS), String(CALL_TIMEOUT_MS)]
    this.#callers = this.#lab.spawn('client', [process.execPath, ...program, ...urls], ['ignore', 'pipe', 'inherit'])
    this.#lines = createInterface({ input: this.#callers.stdout! })
    this.#lines.on('line', (line) => this.#calls.push(JSON.parse(line) as Call))
    // Connections that failed while the cluster formed do not count as lost.
    await this.everybodyServes()
    this.#held = this.#hold(CONNECTIONS)
    await this.#held.untilOpen(SETTLE_MS)
    const paths = new Set([...this.#held.opened.values()].map(({ address, host }) => `${host} through ${address}`))
    if (paths.size < addresses.length * this.hosts.length) {
      throw new Error(`connections are held only at ${[...paths].join(', ')}`)
    }
  }

  #hold(counts: SteadyLoad['counts']): SteadyClient {
    const addresses = this.#lab.hosts.flatMap(({ published }) => published)
    const load = { counts, intervalMs: 500, timeoutMs: SETTLE_MS, finishMs: SETTLE_MS }
    return new SteadyClient(this.#lab, addresses, load, 1)
  }

  /**
   * Holds idle connections during the action. Each must then echo a message and close in order.
   * @returns descriptions of the connections that did not
   */
  async idleLosses(action: () => Promise<void>): Promise<string[]> {
    const idle = this.#hold({ idle: IDLE_CONNECTIONS })
    try {
      await idle.untilOpen(SETTLE_MS)
      await action()
    } catch (error) {
      await idle.kill()
      throw error
    }
    await idle.end(2 * SETTLE_MS)
    if (idle.ended.size !== IDLE_CONNECTIONS) throw new Error(`only ${idle.ended.size} idle connections have ended`)
    return [...idle.ended.values()].filter(({ how }) => how !== 'closed').map(describeLoss)
  }

  /** Waits until, after the call, every host gets new connections through each VIP. */
  async everybodyServes(): Promise<void> {
    const sinceMs = epochMs()
    const missing = (): string[] =>
      this.hosts.flatMap(({ plan }) => {
        const url = urlOf(plan.published[0]!)
        const calls = this.#calls.filter((call) => call.url === url && call.startedMs > sinceMs)
        const silent = this.hosts.filter(({ name }) => !calls.some(({ host }) => host === name))
        return silent.map(({ name }) => `${name} through ${url}`)
      })
    await eventually('hosts that serve nobody', missing, ({ length }) => length === 0, { everyMs: 250 })
  }

  /**
   * Describes the held connections that were lost since the last call, and the new ones that were refused or unanswered.
   * @param callsMs time from which on new connections count
   */
  async losses(callsMs: number): Promise<string[]> {
    const nowMs = epochMs()
    await eventually(
      'new connections that are neither answered nor given up',
      () => this.#calls.at(-1)?.settledMs ?? 0,
      (settledMs) => settledMs > nowMs,
      { withinMs: 2 * CALL_TIMEOUT_MS },
    )
    await eventually(
      'a new report on the held connections',
      () => this.#held!.seconds.at(-1)!.atMs,
      (atMs) => atMs > nowMs,
    )
    await this.#held!.untilMoving()
    const held = [...this.#held!.ended.values()].slice(this.#reported).map(describeLoss)
    this.#reported += held.length
    const calls = this.#calls
      .filter(({ url, startedMs, failure }) => startedMs >= callsMs && failure !== usualFailure(url))
      .map(({ url, host, failure }) => `${failure ?? 'answered'}: ${url}${host === null ? '' : ` by ${host}`}`)
    return [...held, ...calls]
  }

  /** Last words of all hosts, for whoever looks for the reason of a failure. */
  lastWords(): string {
    return this.hosts.map((host) => `── ${host.name}\n${host.lastWords()}`).join('\n')
  }

  async stop(): Promise<void> {
    await this.#held?.end(0)
    // The callers' last line may be half a line.
    this.#lines?.removeAllListeners('line')
    if (this.#callers?.exitCode === null) {
      this.#callers.kill()
      await once(this.#callers, 'exit')
    }
    await Promise.all(this.hosts.map((host) => host.stop()))
    await labDown(this.#lab.name)
  }
}

export function hasCheckout(setUps: readonly SetUp[]): boolean {
  return setUps.some(({ isCheckout }) => isCheckout)
}

function describeLoss({ how, kind, address, host }: SteadyEnded): string {
  return `${how}: ${kind} held at ${host} through ${address}`
}

function usualFailure(url: string): string | null {
  return url.endsWith(`:${NOBODYS_PORT}/`) ? 'ECONNREFUSED' : null
}
