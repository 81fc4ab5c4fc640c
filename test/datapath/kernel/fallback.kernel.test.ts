/**
 * Tests the fallback decapsulator with a real network stack in three namespaces. The client's packets for the VIP P are
 * tunneled in IPIP:
 *
 *     client 192.0.2.9 ── peer (encapsulates, forwards the answers) ── host 10.1.0.2, P = 10.1.0.101 on lo
 *                         10.1.0.1                                     no ipip module, no socket for protocol 4
 */
import { execFileSync, spawn, type ChildProcessWithoutNullStreams } from 'node:child_process'
import { readdirSync, readFileSync, readlinkSync } from 'node:fs'
import { createInterface } from 'node:readline'
import { fileURLToPath } from 'node:url'
import { afterAll, afterEach, beforeAll, describe, expect, test } from 'vitest'
import { FALLBACK_DECAP_PRIORITY } from '../../../datapath/kernel/fallback.ts'
import { eventually } from '../../patience.ts'

const P = '10.1.0.101'
const PORT = '80'
const UPLOAD_BYTES = 5_000_000
/** Number of segments of the upload: an MSS of 1,440 with timestamps leaves 1,428 bytes for each. */
const SEGMENTS = UPLOAD_BYTES / 1_428
const CLIENT = `fbd-${process.pid}-c`
const PEER = `fbd-${process.pid}-p`
const HOST = `fbd-${process.pid}-h`
const childFile = fileURLToPath(new URL('./fallback-child.ts', import.meta.url))

const sh = (command: string, ...args: string[]) => execFileSync(command, args, { encoding: 'utf8', stdio: 'pipe' })
const inside = (namespace: string, command: string) => sh('ip', 'netns', 'exec', namespace, ...command.split(' '))
const ip = (namespace: string, command: string) => sh('ip', '-n', namespace, ...command.split(' '))
const filters = (device = 'eth0') => inside(HOST, `tc filter show dev ${device} ingress`).trim()

/** A process of ours in a namespace, which ends with the test. */
class Child {
  readonly process: ChildProcessWithoutNullStreams
  #lines: AsyncIterator<string>
  #errors = ''

  constructor(namespace: string, role: string, options: Record<string, string> = {}) {
    const args = ['netns', 'exec', namespace, process.execPath, childFile, role, JSON.stringify(options)]
    this.process = spawn('ip', args)
    this.process.stdin.on('error', () => {}) // it may be dead by then
    this.process.stderr.on('data', (text: Buffer) => (this.#errors += text.toString()))
    this.#lines = createInterface(this.process.stdout)[Symbol.asyncIterator]()
    children.push(this)
  }

  async answer(): Promise<unknown> {
    const { done, value } = await this.#lines.next()
    if (done === true) throw new Error(`the process ended without an answer: ${this.#errors}`)
    return JSON.parse(value)
  }

  ask(...command: unknown[]): Promise<unknown> {
    this.process.stdin.write(`${JSON.stringify(command)}\n`)
    return this.answer()
  }

  async kill(): Promise<void> {
    if (this.process.exitCode !== null || this.process.signalCode !== null) return
    const gone = new Promise((resolve) => this.process.once('exit', resolve))
    this.process.kill('SIGKILL')
    await gone
  }
}
let children: Child[] = []

async function decapsulator(members: string[]): Promise<Child> {
  const child = new Child(HOST, 'decap', { address: '10.1.0.2' })
  expect(await child.answer()).toBe('ready')
  expect(await child.ask('setMembers', members)).toBe('done')
  expect(await child.ask('setVips', [P])).toBe('done')
  expect(await child.ask('attach', ['eth0'])).toBe('done')
  return child
}

async function upload(): Promise<unknown> {
  return new Child(CLIENT, 'upload', { address: P, port: PORT, bytes: String(UPLOAD_BYTES) }).answer()
}
const INTACT = expect.objectContaining({ intact: true }) as unknown

/** Value of a counter of /proc/net/snmp in the host's namespace. */
function snmp(group: string, counter: string): number {
  const rows = inside(HOST, 'cat /proc/net/snmp').split('\n')
  const [names, values] = rows.filter((row) => row.startsWith(`${group}:`)).map((row) => row.split(' '))
  return Number(values![names!.indexOf(counter)])
}

const framesReceived = () => Number(inside(HOST, 'cat /sys/class/net/eth0/statistics/rx_packets'))

/** Descriptors of BPF objects that a process holds. */
function bpfDescriptors(pid: number): string[] {
  const all = readdirSync(`/proc/${pid}/fd`).map((fd) => {
    try {
      return readlinkSync(`/proc/${pid}/fd/${fd}`)
    } catch {
      return '' // closed in between
    }
  })
  return all.filter((target) => target.includes('bpf')).sort()
}

function cable(a: string, nameA: string, b: string, nameB: string): void {
  sh('ip', ...`link add ${nameA} netns ${a} type veth peer name ${nameB} netns ${b}`.split(' '))
  ip(a, `link set ${nameA} up`)
  ip(b, `link set ${nameB} up`)
}
const macOf = (namespace: string, device: string) => inside(namespace, `cat /sys/class/net/${device}/address`).trim()

function removeNamespaces(): void {
  const present = sh('ip', 'netns', 'list')
  for (const name of [CLIENT, PEER, HOST]) if (present.includes(name)) sh('ip', 'netns', 'del', name)
}

beforeAll(async () => {
  removeNamespaces()
  for (const name of [CLIENT, PEER, HOST]) {
    sh('ip', 'netns', 'add', name)
    ip(name, 'link set lo up')
  }
  cable(CLIENT, 'eth0', PEER, 'client')
  cable(PEER, 'lan', HOST, 'eth0')
  cable(PEER, 'spare', HOST, 'eth1')
  ip(CLIENT, 'addr add 192.0.2.9/24 dev eth0')
  ip(PEER, 'addr add 192.0.2.1/24 dev client')
  ip(PEER, 'addr add 10.1.0.1/24 dev lan')
  ip(HOST, 'addr add 10.1.0.2/24 dev eth0')
  ip(HOST, `addr add ${P}/32 dev lo`)
  ip(CLIENT, 'route add default via 192.0.2.1')
  ip(HOST, 'route add default via 10.1.0.1 advmss 1440') // room for the outer header
  inside(PEER, 'sysctl -qw net.ipv4.ip_forward=1')
  inside(PEER, 'tc qdisc add dev client clsact')
  inside(HOST, 'tc qdisc add dev eth0 clsact')
  inside(HOST, 'tc qdisc add dev eth1 clsact')
  const encap = new Child(PEER, 'encap', {
    in: 'client',
    out: 'lan',
    vip: P,
    source: '10.1.0.1',
    destination: '10.1.0.2',
    sourceMac: macOf(PEER, 'lan'),
    destinationMac: macOf(HOST, 'eth0'),
  })
  expect(await encap.answer()).toEqual({ errno: 0, reason: '' })
  const server = new Child(HOST, 'serve', { address: P, port: PORT })
  expect(await server.answer()).toBe('ready')
  children = children.filter((child) => child !== server)
  stopServer = () => server.kill()
})
let stopServer = async (): Promise<void> => {}

afterEach(async () => {
  for (const child of children) await child.kill()
  children = []
  for (const device of ['eth0', 'eth1']) {
    for (const priority of [FALLBACK_DECAP_PRIORITY, 48_110, 50_000]) {
      if (filters(device).includes(`pref ${priority} `))
        inside(HOST, `tc filter del dev ${device} ingress prio ${priority}`)
    }
  }
})

afterAll(async () => {
  for (const child of children) await child.kill()
  await stopServer()
  removeNamespaces()
})

describe('tunneled flows', () => {
  test('a 5 MB upload arrives intact in GSO packets, without checksum errors', async () => {
    await decapsulator(['10.1.0.1'])
    const before = framesReceived()
    expect(await upload()).toEqual(INTACT)
    expect(snmp('Tcp', 'InCsumErrors')).toBe(0)
    // Frames must be far fewer than segments, or offloads would not have been tested.
    expect(framesReceived() - before).toBeLessThan(SEGMENTS / 2)
  })

  test('the same holds if the sender segments and the receiver uses GRO', async () => {
    await decapsulator(['10.1.0.1'])
    inside(PEER, 'ethtool -K lan tso off gso off tx off')
    inside(HOST, 'ethtool -K eth0 gro on')
    const before = { frames: framesReceived(), segments: snmp('Tcp', 'InSegs') }
    try {
      expect(await upload()).toEqual(INTACT)
      expect(snmp('Tcp', 'InCsumErrors')).toBe(0)
      expect(framesReceived() - before.frames).toBeGreaterThanOrEqual(SEGMENTS)
      // The counter takes a super-packet whose headers were changed for one segment.
      expect(snmp('Tcp', 'InSegs') - before.segments).toBeLessThan(SEGMENTS / 2)
    } finally {
      inside(HOST, 'ethtool -K eth0 gro off')
      inside(PEER, 'ethtool -K lan tso on gso on tx on')
    }
  })

  test('unknown senders get protocol-unreachable until they become peers', async () => {
    const daemon = await decapsulator(['10.1.0.77'])
    const unreachable = snmp('Icmp', 'OutDestUnreachs')
    const accepted = snmp('Tcp', 'PassiveOpens')
    const connection = upload()
    await eventually('ICMP for the non-peer', () => snmp('Icmp', 'OutDestUnreachs') > unreachable, Boolean)
    expect(snmp('Tcp', 'PassiveOpens')).toBe(accepted)

    expect(await daemon.ask('setMembers', ['10.1.0.1', '10.1.0.77'])).toBe('done')
    expect(await connection).toEqual(INTACT)
  })

  test('packets to a removed VIP are not delivered', async () => {
    const daemon = await decapsulator(['10.1.0.1'])
    expect(await daemon.ask('setVips', ['10.1.0.102'])).toBe('done')
    const unreachable = snmp('Icmp', 'OutDestUnreachs')
    const connection = upload()
    await eventually('ICMP for the address', () => snmp('Icmp', 'OutDestUnreachs') > unreachable, Boolean)
    expect(await daemon.ask('setVips', [P])).toBe('done')
    expect(await connection).toEqual(INTACT)
  })
})

describe('after a daemon crash', () => {
  test('SIGKILL leaves filter, program and maps in place', async () => {
    const daemon = await decapsulator(['10.1.0.1'])
    await daemon.kill()
    expect(filters()).toContain(`pref ${FALLBACK_DECAP_PRIORITY} bpf`)
    expect(await upload()).toEqual(INTACT)
  })

  test('the decapsulator takes over when the steering filter is removed', async () => {
    const daemon = await decapsulator(['10.1.0.1'])
    const match = 'u32 match ip protocol 4 0xff action mirred egress redirect dev eth1'
    inside(HOST, `tc filter add dev eth0 ingress protocol ip prio 48110 ${match}`)
    const redirected = () => Number(inside(HOST, 'cat /sys/class/net/eth1/statistics/tx_packets'))
    const before = redirected()
    const connection = upload()
    await eventually('a redirected SYN', () => redirected() > before, Boolean)

    await daemon.kill()
    inside(HOST, 'tc filter del dev eth0 ingress prio 48110')
    expect(await connection).toEqual(INTACT)
  })

  test('the next daemon replaces the filter and its maps', async () => {
    await (await decapsulator(['10.1.0.77'])).kill()
    const left = filters()
    await decapsulator(['10.1.0.1'])
    expect(filters()).not.toBe(left)
    expect(filters().match(/handle/g)).toHaveLength(1)
    expect(await upload()).toEqual(INTACT)
  })
})

describe('attach and detach', () => {
  test('child processes do not inherit the programs and maps', async () => {
    const daemon = await decapsulator(['10.1.0.1'])
    expect(bpfDescriptors(daemon.process.pid!)).toContain('anon_inode:bpf-map')
    for (const fd of readdirSync(`/proc/${daemon.process.pid!}/fd`)) {
      const target = readlinkSync(`/proc/${daemon.process.pid!}/fd/${fd}`)
      if (!target.includes('bpf')) continue
      const flags = /^flags:\s+(\d+)$/m.exec(readFileSync(`/proc/${daemon.process.pid!}/fdinfo/${fd}`, 'utf8'))![1]!
      expect(Number.parseInt(flags, 8) & 0o2000000).not.toBe(0) // O_CLOEXEC
    }
  })

  test('detach removes only DPR filters and is idempotent', async () => {
    inside(HOST, 'tc filter add dev eth0 ingress protocol ip prio 50000 u32 match ip protocol 253 0xff classid 1:1')
    const others = filters()
    const daemon = await decapsulator(['10.1.0.1'])
    expect(filters()).toContain('dpr-decap')
    for (let time = 0; time < 2; time++) {
      expect(await daemon.ask('detach')).toBe('done')
      expect(filters()).toBe(others)
      expect(bpfDescriptors(daemon.process.pid!)).toEqual([])
    }
  })

  test('a new attach follows the interface list and keeps the addresses', async () => {
    const daemon = await decapsulator(['10.1.0.1'])
    const descriptors = bpfDescriptors(daemon.process.pid!)
    expect(await daemon.ask('attach', ['eth1'])).toBe('done')
    expect(filters('eth0')).toBe('')
    expect(filters('eth1')).toContain('dpr-decap')
    expect(await daemon.ask('attach', ['eth0', 'eth1'])).toBe('done')
    expect(bpfDescriptors(daemon.process.pid!)).toHaveLength(descriptors.length)
    expect(await upload()).toEqual(INTACT)
  })

  test('detach succeeds after the interface is gone', async () => {
    ip(HOST, 'link add eth2 type veth peer name eth3')
    inside(HOST, 'tc qdisc add dev eth2 clsact')
    const daemon = await decapsulator(['10.1.0.1'])
    expect(await daemon.ask('attach', ['eth0', 'eth2'])).toBe('done')
    ip(HOST, 'link del eth2')
    expect(await daemon.ask('detach')).toBe('done')
    expect(filters()).toBe('')
  })
})

describe('failures leave nothing attached', () => {
  test('an interface without clsact: the error has the kernel message and the fix', async () => {
    const daemon = await decapsulator(['10.1.0.1'])
    expect(await daemon.ask('attach', ['eth0', 'lo'])).toMatchObject({
      code: 'E_NO_BPF',
      message: expect.stringMatching(/to lo: .*Qdisc/) as unknown,
      remedy: expect.stringContaining('tc qdisc add dev lo clsact') as unknown,
    })
    expect(filters()).toBe('')
    expect(bpfDescriptors(daemon.process.pid!)).toEqual([])
  })

  test('a third-party filter with the same priority is kept', async () => {
    const place = `dev eth0 ingress protocol ip prio ${FALLBACK_DECAP_PRIORITY}`
    const daemon = await decapsulator(['10.1.0.1'])
    expect(await daemon.ask('detach')).toBe('done')
    inside(HOST, `tc filter add ${place} u32 match ip protocol 253 0xff classid 1:1`)
    const theirs = filters()
    expect(await daemon.ask('attach', ['eth0'])).toMatchObject({ code: 'E_NO_BPF' })
    expect(await daemon.ask('detach')).toBe('done')
    expect(filters()).toBe(theirs)
  })

  test('no privileges', () => {
    const script = `
      const { createFallbackDecap } = await import(${JSON.stringify(new URL('../../../datapath/kernel/fallback.ts', import.meta.url).href)})
      try { createFallbackDecap().attach([{ name: 'lo', ifindex: 1, address: '127.0.0.1' }]) }
      catch (error) { process.stdout.write(error.code + ' ' + error.message) }`
    const node = [process.execPath, '--input-type=module', '-e', script]
    const said = sh('setpriv', '--bounding-set=-all', '--inh-caps=-all', '--reuid=65534', '--clear-groups', ...node)
    expect(said).toMatch(
      /^E_NO_BPF cannot load dpr_decap, dpr_decap_inlet into the kernel: this process lacks CAP_BPF, CAP_PERFMON and CAP_NET/,
    )
  })
})
