/**
 * The cluster for membership benchmarks: five nodes on two L2 segments (3 + 2), with optional packet loss. For packet
 * loss, an nftables netdev chain on every host drops a share of all incoming frames, including ARP, handshakes and
 * gossip. A packet and its reply are each lost with that probability. Actual drops are counted, so that a run with the
 * wrong loss rate can be rejected.
 */
import { Agent, request } from 'node:http'
import { inLab } from '../labs.ts'
import type { RunContext } from '../tables.ts'
import { inNamespace, runOk } from '../../command.ts'
import type { Lab } from '../../lab.ts'
import { waitForMembers } from '../../ready.ts'
import { GOSSIP_PORT, labHosts, labSpec, type LabSpecOptions } from '../../spec.ts'
import type { PeerJson } from '../../../node/api/control-api.ts'

const READY_MS = 60_000
/** Hosts with a member. The lab makes segments of one size, so a sixth host exists; nothing runs on it, nobody knows of it. */
const MEMBERS = ['h1', 'h2', 'h3', 'h4', 'h5'] as const
const SHAPE = { segments: 2, hostsPerSegment: 3 } as const

export function members(lab: Lab): string[] {
  return lab.hosts.map(({ name }) => name).filter((name) => MEMBERS.some((member) => member === name))
}

/** Builds a lab of five members without servers: detection and gossip are to be seen alone. */
export function withFiveMembers<T>(context: RunContext, use: (lab: Lab) => Promise<T>): Promise<T> {
  const spec: LabSpecOptions = { ...SHAPE, daemons: false, servers: false, overrides: seedsAmongMembers() }
  return inLab(context, spec, async (lab) => {
    for (const name of members(lab)) await lab.startDaemon(name)
    await untilWhole(context, lab)
    return use(lab)
  })
}

/** @throws Error naming the host that does not see all others alive and eligible in time */
export async function untilWhole(context: RunContext, lab: Lab): Promise<void> {
  const watched = members(lab).map((name) => ({
    name,
    running: () => lab.daemonRunning(name),
    peers: () => lab.peers(name),
    status: () => lab.status(name),
  }))
  const missing = await waitForMembers(watched, watched.length, READY_MS, context.signal)
  if (missing !== undefined) throw new Error(`${missing.host}: ${missing.reason}`)
}

function seedsAmongMembers(): Record<string, Record<string, unknown>> {
  const hosts = labHosts(labSpec(SHAPE)).filter(({ name }) => MEMBERS.some((member) => member === name))
  const seedsFor = (name: string): string[] =>
    hosts.filter((other) => other.name !== name).map(({ address }) => `${address}:${GOSSIP_PORT}`)
  return Object.fromEntries(hosts.map(({ name }) => [name, { gossip: { port: GOSSIP_PORT, seeds: seedsFor(name) } }]))
}

/** Share of the packets that are lost, as the targets have it: "15 % packet loss everywhere". */
export const LOSS_SHARE = 0.15
/** Largest difference between the measured share and the intended one: three standard deviations of some thousand packets. */
const TOLERANCE = 0.03
const TABLE = 'dpr_bench_loss'
const DEVICE = 'eth0'

export interface LossCount {
  host: string
  arrived: number
  dropped: number
}

/** Installs the loss in these hosts, acts, and removes it whatever happened. */
export async function withLoss<T>(lab: Lab, hosts: readonly string[], act: () => Promise<T>): Promise<T> {
  try {
    for (const host of hosts) await runOk(nft(lab, host, '-f', '-'), { input: lossRules(DEVICE, LOSS_SHARE) })
    return await act()
  } finally {
    for (const host of hosts)
      await runOk(nft(lab, host, '-f', '-'), { input: `add table netdev ${TABLE}\ndelete table netdev ${TABLE}\n` })
  }
}

/** Counts of each host since the loss began. */
export async function lossCounts(lab: Lab, hosts: readonly string[]): Promise<LossCount[]> {
  const read = async (host: string): Promise<LossCount> => ({
    host,
    ...parseLoss(await runOk(nft(lab, host, '-j', 'list', 'table', 'netdev', TABLE))),
  })
  return Promise.all(hosts.map(read))
}

/** Reasons why a figure measured under this loss must not be believed; empty if it may be. */
export function lossProblems(counts: readonly LossCount[], share = LOSS_SHARE): string[] {
  return counts.flatMap(({ host, arrived, dropped }) =>
    arrived > 0 && Math.abs(dropped / arrived - share) <= TOLERANCE
      ? []
      : [`${host} dropped ${dropped} of ${arrived} packets`],
  )
}

export function lossRules(device: string, share: number): string {
  return `add table netdev ${TABLE}
delete table netdev ${TABLE}
table netdev ${TABLE} {
  chain ingress {
    type filter hook ingress device "${device}" priority 0; policy accept;
    counter
    numgen random mod 1000 < ${Math.round(share * 1_000)} counter drop
  }
}
`
}

interface NftJson {
  nftables: { rule?: { expr: { counter?: { packets: number } }[] } }[]
}

/** Reads the counters of the two rules above, in their order. */
export function parseLoss(listing: string): { arrived: number; dropped: number } {
  const { nftables } = JSON.parse(listing) as NftJson
  const counters = nftables.flatMap(({ rule }) => rule?.expr.flatMap(({ counter }) => counter?.packets ?? []) ?? [])
  const [arrived, dropped] = counters
  if (arrived === undefined || dropped === undefined) throw new Error(`no counters in: ${listing.slice(0, 200)}`)
  return { arrived, dropped }
}

function nft(lab: Lab, host: string, ...args: string[]): string[] {
  return inNamespace(lab.namespace(host), ['nft', ...args])
}

const TIMEOUT_MS = 2_000

/**
 * Asks a daemon again and again, over one kept connection to its control socket: a connection for each of some hundred questions
 * a second would load the machine on which the answer is being timed.
 */
export class MemberPoll {
  readonly #socketPath: string
  readonly #agent = new Agent({ keepAlive: true, maxSockets: 1 })

  constructor(socketPath: string) {
    this.#socketPath = socketPath
  }

  async peers(): Promise<PeerJson[]> {
    return JSON.parse(await this.#get('/v1/peers')) as PeerJson[]
  }

  /** All metrics, in Prometheus' text format. */
  metrics(): Promise<string> {
    return this.#get('/metrics')
  }

  #get(path: string): Promise<string> {
    return new Promise<string>((resolve, reject) => {
      const options = { socketPath: this.#socketPath, path, agent: this.#agent, timeout: TIMEOUT_MS }
      const sent = request(options, (response) => {
        let text = ''
        response.setEncoding('utf8').on('data', (chunk: string) => (text += chunk))
        response.once('end', () => resolve(text)).once('error', reject)
      })
      sent.once('timeout', () => sent.destroy(new Error(`no response from ${this.#socketPath}`)))
      sent.once('error', reject)
      sent.end()
    })
  }

  close(): void {
    this.#agent.destroy()
  }
}
