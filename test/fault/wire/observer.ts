/**
 * An independent observer in the switch. It captures every frame that leaves a host with tcpdump, using kernel
 * timestamps. It sends ARP requests for each VIP and records ARP replies, gratuitous ARPs and RSTs. It does not rely on
 * any state that daemons report.
 */
import { spawn, type ChildProcess } from 'node:child_process'
import { once } from 'node:events'
import { join } from 'node:path'
import { createInterface } from 'node:readline'
import { inNamespace, runOk } from '../../../lab/command.ts'
import type { Lab } from '../../../lab/lab.ts'
import { CaptureReader, roundAddress, type Seen } from './frames.ts'
import type { AskedRound, AskerOrder } from './arp-prober-main.ts'
import type { Answer, Reset } from './verdicts.ts'

export const ASK_EVERY_MS = 200
/** libpcap's `tcp[]` matches only IPv4. */
const FILTER = 'arp or (tcp[tcpflags] & tcp-rst != 0) or (ip6[6] = 6 and ip6[53] & tcp-rst != 0)'
const KERNEL_BUFFER_KIB = '16384'
/** Largest number of records in memory; a run of an hour has some 200,000 answers. */
const RECORDS_MAX = 2_000_000

export interface ObservedSide {
  /** Name of the bridge. */
  name: string
  addresses: readonly string[]
}

/** An announcement that nobody asked for: sender and target are the same. */
export interface Announcement {
  atMs: number
  address: string
  mac: string
  port: string
}

export class Observer {
  readonly rounds: AskedRound[] = []
  readonly answers: Answer[] = []
  readonly announcements: Announcement[] = []
  readonly resets: Reset[] = []
  readonly #children: ChildProcess[] = []
  readonly #ports = new Map<number, string>()
  readonly #sideByMac = new Map<string, string>()
  readonly #vips: ReadonlySet<string>
  readonly #askedMs = new Map<string, AskedRound>()
  #words = ''
  #missed = 0

  private constructor(vips: ReadonlySet<string>) {
    this.#vips = vips
  }

  /**
   * Starts an observer; returns when it sees frames. Ports are looked up at the start: later ones are not known.
   * @param sides the VIPs to send ARP requests for, per bridge
   * @param watched the service addresses whose ARP packets and RSTs are recorded
   */
  static async start(
    lab: Lab,
    sides: readonly ObservedSide[],
    watched = sides.flatMap(({ addresses }) => addresses),
  ): Promise<Observer> {
    const observer = new Observer(new Set(watched))
    const links = JSON.parse(await runOk(['ip', '-n', lab.namespace('switch'), '-j', 'link'])) as {
      ifindex: number
      ifname: string
      address: string
    }[]
    const bridges = new Set(sides.map(({ name }) => name))
    for (const { ifindex, ifname } of links) if (!bridges.has(ifname)) observer.#ports.set(ifindex, ifname)
    const order: AskerOrder = {
      everyMs: ASK_EVERY_MS,
      links: sides.map(({ name, addresses }) => {
        const { ifindex, address: mac } = links.find(({ ifname }) => ifname === name)!
        observer.#sideByMac.set(mac, name)
        return { ifindex, mac, addresses: [...addresses] }
      }),
    }
    await observer.#capture(lab)
    if (sides.some(({ addresses }) => addresses.length > 0)) observer.#ask(lab, order)
    return observer
  }

  async #capture(lab: Lab): Promise<void> {
    const options = ['-n', '-s', '128', '-U', '--immediate-mode', '-Z', 'root', '-B', KERNEL_BUFFER_KIB]
    const argv = ['tcpdump', '-i', 'any', '-y', 'LINUX_SLL2', '-Q', 'in', ...options, '-w', '-', FILTER]
    const child = lab.spawn('switch', argv, ['ignore', 'pipe', 'pipe'])
    this.#children.push(child)
    const reader = new CaptureReader()
    child.stdout!.on('data', (chunk: Buffer) => {
      for (const seen of reader.take(chunk)) this.#note(seen)
    })
    await new Promise<void>((resolve, reject) => {
      child.stderr!.on('data', (chunk: Buffer) => {
        this.#words = (this.#words + chunk.toString()).slice(-2_000)
        if (this.#words.includes('listening on')) resolve()
      })
      child.on('close', () => reject(new Error(`tcpdump: ${this.#words}`)))
    })
  }

  #ask(lab: Lab, order: AskerOrder): void {
    const command = [
      process.execPath,
      '--disable-warning=ExperimentalWarning',
      join(import.meta.dirname, 'arp-prober-main.ts'),
    ]
    const [file, ...args] = inNamespace(lab.namespace('switch'), [...command, JSON.stringify(order)]) as [string]
    const child = spawn(file, args, { stdio: ['pipe', 'pipe', 'inherit'] })
    this.#children.push(child)
    createInterface({ input: child.stdout }).on('line', (text) => {
      const round = JSON.parse(text) as AskedRound
      this.rounds.push(round)
      this.#askedMs.set(roundAddress(round.round), round)
    })
  }

  #note(seen: Seen): void {
    const port = this.#ports.get(seen.ifindex)
    // Frames that the bridge itself sees are left out: they are broadcasts, seen a second time.
    if (port === undefined) return
    if (this.answers.length + this.announcements.length + this.resets.length > RECORDS_MAX) {
      this.#missed += 1
      return
    }
    const { atMs } = seen
    if (seen.type === 'reset') {
      // Node IPs also exchange gossip and probes, whose ports can equal a client's.
      if (this.#vips.has(seen.from) && !this.#vips.has(seen.to))
        this.resets.push({ atMs, from: seen.from, toPort: seen.toPort, port })
      return
    }
    if (!this.#vips.has(seen.sender)) return
    const mac = seen.senderMac
    const side = this.#sideByMac.get(seen.targetMac)
    if (seen.isReply && side !== undefined) {
      const asked = this.#askedMs.get(seen.target)
      // The line about a round may come after its first answers: these get their own time as that of the question.
      const round = asked ?? { round: roundOf(seen.target), atMs }
      this.answers.push({ round: round.round, askedMs: round.atMs, atMs, side, address: seen.sender, mac })
    } else if (seen.sender === seen.target) this.announcements.push({ atMs, address: seen.sender, mac, port })
  }

  /** Ends the observer. @throws Error if the kernel dropped frames: then nothing can be said */
  async end(): Promise<void> {
    const [capture, asker] = this.#children
    asker?.stdin?.end()
    const closed = this.#children.map((child) => (child.exitCode === null ? once(child, 'close') : Promise.resolve()))
    capture?.kill('SIGINT')
    await Promise.all(closed)
    if (!this.#words.includes('0 packets dropped by kernel') || this.#missed > 0) {
      throw new Error(`the observer missed ${this.#missed} frames: ${this.#words.trim()}`)
    }
  }
}

/** Number of a round from its address: the inverse of `roundAddress`. */
function roundOf(address: string): number {
  const [, , high = 0, low = 1] = address.split('.').map(Number)
  return high * 256 + low - 1
}
