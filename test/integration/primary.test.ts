/**
 * Single-primary, fail-closed, active/passive and backup services on two L2 segments and in node-IP mode, over IPv4 and
 * IPv6. Every node runs the same server, and files decide which checks pass. The tests of a mode run in order.
 */
import { existsSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { afterAll, beforeAll, describe, expect, test } from 'vitest'
import { onEveryHost } from '../../lab/overrides.ts'
import type { Lab } from '../../lab/lab.ts'
import { CLIENT_ADDRESS, CLIENT_ADDRESS_IPV6 } from '../../lab/spec.ts'
import { labDown, labUp } from '../../lab/up.ts'
import { controlPost } from '../../node/interfaces/api/control-client.ts'
import { uniqueName } from '../lab/labs.ts'
import { untilPasses } from '../patience.ts'
import { temporaryDirectory } from '../temporary.ts'
import { untilConverged, sh, SUPERVISED, untilStatus, writeConfig } from './hosts.ts'
import { LineClients } from './line-clients.ts'

const [PRIMARY, READS, DIRECT, SAME_PORT, ACTIVE, STICKY, BACKED] = [5000, 5001, 5432, 6379, 7001, 7002, 7003]
/** With two segments, the lab's fourth host stays unused. */
const HOSTS = ['h1', 'h2', 'h3']
/** Pause between the rounds of new connections during a restart. */
const ROUND_GAP_MS = 100
const checkOf = (role: string) => ({
  type: 'tcp',
  port: 8008,
  send: `${role}\n`,
  expect: 'yes',
  intervalMs: 1_000,
  timeoutMs: 10_000,
  fall: 1,
  rise: 1,
})
const AT_TARGET = [
  {
    name: 'primary',
    protocol: 'tcp',
    port: PRIMARY,
    targetPort: DIRECT,
    mode: 'single-primary',
    check: checkOf('primary'),
  },
  {
    name: 'reads',
    protocol: 'tcp',
    port: READS,
    targetPort: DIRECT,
    failClosed: true,
    policy: 'ring',
    check: checkOf('reads'),
  },
]
const AT_VIPS = [
  { name: 'same-port', protocol: 'tcp', port: SAME_PORT, mode: 'single-primary', check: checkOf('primary') },
  {
    name: 'active',
    protocol: 'tcp',
    port: ACTIVE,
    mode: 'active-passive',
    nodes: ['h3', 'h1', 'h2'],
    check: checkOf('app'),
  },
  {
    name: 'sticky',
    protocol: 'tcp',
    port: STICKY,
    mode: 'active-passive',
    nodes: ['h3', 'h1', 'h2'],
    failback: false,
    check: checkOf('app'),
  },
  {
    name: 'backed',
    protocol: 'tcp',
    port: BACKED,
    nodes: ['h3'],
    backups: ['h1', 'h2'],
    policy: 'ring',
    check: checkOf('app'),
  },
]

/**
 * Answers each line with the node, the client's address and the line. Port 8008 says whether a role's file exists.
 * A connection that was reset before its line is read has no client address.
 */
const serverOf = (directory: string) => `exec ${process.execPath} -e '
  const [net, fs, readline] = ["net", "fs", "readline"].map(require)
  const serve = (port, answer) => net.createServer((socket) => {
    readline.createInterface({ input: socket }).on("error", () => 0).on("line", (line) => socket.write(answer(socket, line) + "\\n"))
    socket.on("error", () => fs.appendFileSync("${directory}/aborted-" + process.env.DPR_HOST, "x"))
  }).listen(port)
  serve(8008, (_, role) => fs.existsSync("${directory}/" + role + "-" + process.env.DPR_HOST) ? "yes" : "no")
  for (const port of [${[DIRECT, SAME_PORT, ACTIVE, STICKY, BACKED].join()}])
    serve(port, (socket, line) => [process.env.DPR_HOST, socket.remoteAddress?.replace("::ffff:", ""), line].join(" "))'`

const MODES = [
  ['floating-VIP mode', { segments: 2, hostsPerSegment: 2 }, [...AT_TARGET, ...AT_VIPS]],
  ['node-IP mode', { network: 'provider', segments: 1, hostsPerSegment: 3 }, AT_TARGET],
] as const

describe(MODES[0][0], () => testMode(MODES[0]))
describe(MODES[1][0], { tags: 'long' }, () => testMode(MODES[1]))

function testMode([mode, shape, services]: (typeof MODES)[number]): void {
  const hasVips = mode === 'floating-VIP mode'
  const name = uniqueName()
  const directory = temporaryDirectory('primary')
  let lab: Lab
  let clients: LineClients

  function setRole(role: string, ...passing: string[]): void {
    for (const host of HOSTS) {
      if (passing.includes(host)) writeFileSync(join(directory, `${role}-${host}`), '')
      else rmSync(join(directory, `${role}-${host}`), { force: true })
    }
  }

  const addressesOf = (host: string) => [...lab.host(host).published, ...lab.host(host).published6]

  /** Every pair of a machine and a service address. Programs on the nodes use the VIPs of h1. */
  function routes(except = ''): [machine: string, host: string][] {
    const up = HOSTS.filter((host) => host !== except)
    const outside = (hasVips ? up : HOSTS).flatMap(addressesOf).map((address): [string, string] => ['client', address])
    const inside = HOSTS.flatMap((host) => addressesOf('h1').map((address): [string, string] => [host, address]))
    return hasVips ? [...outside, ...inside] : outside
  }

  const nodeOf = (answer: string): string => answer.split(' ')[0]!
  async function reached(port: number, some = routes()): Promise<string[]> {
    const answers = await Promise.all(some.map(([machine, host]) => clients.ask(machine, { host, port })))
    return [...new Set(answers.map(nodeOf))].toSorted()
  }
  const untilReached = (port: number, nodes: string[], some = routes()) =>
    untilPasses(async () => expect(await reached(port, some), `port ${port}`).toEqual(nodes))
  const openAll = (port: number) =>
    Promise.all(routes().map(([machine, host]) => clients.open(machine, { host, port })))
  const ports = hasVips ? [PRIMARY, SAME_PORT] : [PRIMARY]

  async function untilWhole(): Promise<void> {
    await untilConverged(lab, HOSTS)
    for (const host of HOSTS)
      await untilStatus(lab, host, ({ paths }) => paths.filter(({ open }) => open).length === HOSTS.length - 1)
  }

  beforeAll(async () => {
    const options = { ...shape, family: 'both' } as const
    // A slow restart must not use up the lease.
    const sections = { services, exits: { restartLeaseMs: 300_000 } }
    lab = await labUp({ name, ...options, servers: false, daemons: false, overrides: onEveryHost(options, sections) })
    clients = new LineClients(lab)
    setRole('primary', 'h2')
    setRole('app', ...HOSTS)
    // The hosts of floating-VIP labs have no IPv6 address of their own.
    for (const { name: host, published6 } of hasVips ? lab.hosts : []) {
      await sh(lab, host, `ip address add ${published6[0]!.replace('::', '::aa:')}/64 dev eth0 nodad`)
    }
    for (const host of HOSTS) {
      lab.spawn(host, ['env', `DPR_HOST=${host}`, 'sh', '-c', serverOf(directory)], ['ignore', 'ignore', 'inherit'])
      await lab.startDaemon(host, SUPERVISED)
    }
    await untilWhole()
    for (const port of ports) await untilReached(port, ['h2'])
  })
  afterAll(async () => {
    clients.close()
    await labDown(name)
  })

  test("the primary sees each client's address, and large messages pass in both directions", async () => {
    const long = 'x'.repeat(300_000)
    for (const [machine, host] of routes().filter(([one]) => one !== 'h2')) {
      const { stdout } = await lab.exec(machine, ['ip', '-o', 'address', 'show', 'dev', 'eth0'])
      const [node, source, line] = (await clients.ask(machine, { host, port: PRIMARY }, long)).split(' ')
      expect([node, stdout.includes(` ${source}/`), line === long], `${machine} to ${host}: ${source}`).toEqual([
        'h2',
        true,
        true,
      ])
    }
  })

  test('one client port reaches the server through two services and directly, in any order', async () => {
    setRole('reads', 'h2')
    await untilReached(READS, ['h2'])
    const { address, published, published6 } = lab.host('h2')
    const flows = [
      [published[0]!, PRIMARY],
      [lab.host('h1').published[0]!, PRIMARY],
      [published[0]!, READS],
      [address, DIRECT],
      ...[PRIMARY, READS].map((port) => [published6[0]!, port] as const),
    ] as const
    for (const [localPort, order] of [
      [40_001, flows],
      [40_002, flows.toReversed()],
    ] as const) {
      const open = []
      for (const [host, port] of order) {
        const localAddress = host.includes(':') ? CLIENT_ADDRESS_IPV6 : CLIENT_ADDRESS
        open.push(await clients.open('client', { host, port, localAddress, localPort }))
      }
      const answers = await Promise.all(open.map((one, n) => one.ask(String(n))))
      expect(answers.map((answer) => answer.replace(/ \S+ /u, ' '))).toEqual(open.map((_, n) => `h2 ${n}`))
      for (const one of open) await one.close()
    }
  })

  test('a restart of all daemons closes and refuses no connection', async () => {
    const open = (await Promise.all(ports.map(openAll))).flat()
    const restart = { isOver: false }
    const restarted = Promise.all(
      HOSTS.map(async (host) => {
        await lab.killDaemon(host, 'SIGTERM')
        await lab.startDaemon(host, SUPERVISED)
      }),
    )
      .then(untilWhole)
      .finally(() => (restart.isOver = true))
    while (!restart.isOver) {
      for (const port of ports) expect(await reached(port)).toEqual(['h2'])
      await sleep(ROUND_GAP_MS)
    }
    await restarted
    expect(new Set((await Promise.all(open.map((one) => one.ask()))).map(nodeOf))).toEqual(new Set(['h2']))
    for (const one of open) await one.close()
  })

  test('a failed check resets idle connections at both ends, refuses new ones, and spares direct ones', async () => {
    const open = (await Promise.all(ports.map(openAll))).flat()
    const directPorts = hasVips ? [DIRECT, SAME_PORT] : [DIRECT]
    const direct = () =>
      Promise.all(
        ['h1', 'h2'].flatMap((machine) =>
          directPorts.map((port) => clients.open(machine, { host: lab.host('h2').address, port })),
        ),
      )
    const before = await direct()
    await Promise.all([...open, ...before].map((one) => one.ask()))
    rmSync(join(directory, 'aborted-h2'), { force: true })
    setRole('primary')
    expect(new Set(await Promise.all(open.map((one) => one.untilClosed())))).toEqual(new Set(['ECONNRESET']))
    await untilPasses(() => expect(existsSync(join(directory, 'aborted-h2'))).toBe(true))
    for (const port of ports) expect(await reached(port)).toEqual(['ECONNREFUSED'])
    for (const one of [...before, ...(await direct())]) expect(nodeOf(await one.ask())).toBe('h2')
    setRole('primary', 'h3')
    for (const port of ports) await untilReached(port, ['h3'])
  })

  test('if two checks pass, the newer primary gets the connections, and every node warns', async () => {
    setRole('primary', 'h1', 'h3')
    await untilReached(PRIMARY, ['h1'])
    for (const host of HOSTS)
      await untilStatus(lab, host, ({ warnings }) => warnings.some((text) => text.includes('fencing')))
    setRole('primary', 'h2')
    for (const port of ports) await untilReached(port, ['h2'])
  })

  if (hasVips)
    test('active/passive and backup services follow their order, with and without failback', async () => {
      const expectNodes = async (active: string, sticky: string, backed: string[]) => {
        await untilReached(ACTIVE, [active])
        await untilReached(STICKY, [sticky])
        await untilReached(BACKED, backed)
      }
      const move = async (host: string) => {
        await controlPost(lab.paths(host).socket, '/v1/drain', {}, 60_000)
        await untilPasses(async () => expect(await reached(STICKY)).not.toContain(host))
        await controlPost(lab.paths(host).socket, '/v1/undrain', {}, 60_000)
      }
      setRole('app', 'h3')
      await expectNodes('h3', 'h3', ['h3'])
      setRole('app', 'h1')
      await expectNodes('h1', 'h1', ['h1'])
      setRole('app', 'h1', 'h2')
      await expectNodes('h1', 'h1', ['h1', 'h2'])
      setRole('app', 'h1', 'h3')
      await expectNodes('h3', 'h1', ['h3'])
      // Each service has a check of its own, so this one may lag.
      for (const [host, wanted] of Object.entries({ h2: 'failing', h3: 'healthy' }))
        await untilStatus(lab, host, ({ services: own }) =>
          own.some(({ service, health }) => service === 'sticky' && health === wanted),
        )
      await untilReached(STICKY, ['h1'])
      await move('h1')
      await expectNodes('h3', 'h3', ['h3'])
    })

  if (hasVips)
    test('a reload that removes the settings keeps open connections', async () => {
      const reload = async (changed: readonly object[]) => {
        for (const host of HOSTS) {
          writeConfig(lab, host, lab.paths(host).config, { services: changed })
          await controlPost(lab.paths(host).socket, '/v1/reload', {}, 60_000)
        }
      }
      // Without the settings, the tunnel does not accept programs on the other segment's node.
      const some = routes().filter(([machine]) => machine !== 'h3')
      const open = await Promise.all(
        ports.flatMap((port) => some.map(([machine, host]) => clients.open(machine, { host, port }))),
      )
      await Promise.all(open.map((one) => one.ask()))
      await reload(
        services.map((one) => (ports.includes(one.port) ? { ...one, mode: undefined, targetPort: undefined } : one)),
      )
      expect(new Set((await Promise.all(open.map((one) => one.ask()))).map(nodeOf))).toEqual(new Set(['h2']))
      await reload(services)
    })

  test('without a daemon, a primary or active node refuses only new connections, after the lease', async () => {
    for (const host of HOSTS) {
      writeConfig(lab, host, lab.paths(host).config, { exits: { restartLeaseMs: 3_000 } })
      await controlPost(lab.paths(host).socket, '/v1/reload', {}, 60_000)
    }
    await untilWhole()
    setRole('primary', 'h1')
    setRole('app', 'h1', 'h2')
    for (const port of hasVips ? [...ports, ACTIVE] : ports) await untilReached(port, ['h1'])
    const [vip] = lab.host('h2').published
    const open = await clients.open('client', { host: vip!, port: PRIMARY })
    await open.ask()
    await lab.killDaemon('h1', 'SIGKILL')
    for (const port of ports) await untilReached(port, ['ECONNREFUSED'], routes('h1'))
    // Only the programs on h1 still depend on its old view.
    if (hasVips) await untilReached(ACTIVE, ['ECONNREFUSED', 'h2'], routes('h1'))
    expect(nodeOf(await open.ask())).toBe('h1')
    setRole('primary', 'h3')
    await lab.startDaemon('h1', SUPERVISED)
    expect(await open.untilClosed()).toBe('ECONNRESET')
  })

  test("idle connections are reset when the primary's host loses power", async () => {
    await untilWhole()
    await untilReached(PRIMARY, ['h3'])
    const others = routes('h3').filter(([machine, host]) => machine !== 'h3' && !addressesOf('h3').includes(host))
    const open = await Promise.all(others.map(([machine, host]) => clients.open(machine, { host, port: PRIMARY })))
    await Promise.all(open.map((one) => one.ask()))
    await lab.killHost('h3')
    const errors = await Promise.all(open.map((one) => one.untilClosed()))
    expect(errors).toEqual(others.map(([machine]) => (machine === 'client' ? 'ECONNRESET' : 'ECONNABORTED')))
  })

  test('a stop lets no local client reach the standby, and leaves nothing on lo', async () => {
    const state = () =>
      sh(lab, 'h2', 'tc qdisc show dev lo | grep -c clsact || true; sysctl -n net.ipv4.conf.lo.accept_local')
    expect((await state()).split(/\s+/u).slice(0, 2)).toEqual(['1', '1'])
    const stopped = lab.exec('h2', ['dpr', 'node', 'stop', '--no-drain'], { timeoutMs: 300_000 })
    const answers = new Set<string>()
    const target = { host: lab.host('h1').published[0]!, port: SAME_PORT }
    while ((await Promise.race([stopped, sleep(2)])) === undefined)
      if (hasVips) void clients.ask('h2', target).then((answer) => answers.add(nodeOf(answer)))
    expect(answers).not.toContain('h2')
    expect((await state()).split(/\s+/u).slice(0, 2)).toEqual(['0', '0'])
  })
}
