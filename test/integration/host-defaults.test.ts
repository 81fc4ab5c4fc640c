/**
 * Files without `localClients`, `tunnels` or a table size are upgraded from the previous release and rolled back. The
 * network passes only IPIP between the nodes. A program and a container on h2 hold connections throughout.
 */
import { spawn, type ChildProcess } from 'node:child_process'
import { once } from 'node:events'
import { join } from 'node:path'
import { afterAll, beforeAll, describe, expect, test } from 'vitest'
import { onEveryHost } from '../../lab/overrides.ts'
import type { Lab } from '../../lab/lab.ts'
import { labDown, labUp } from '../../lab/up.ts'
import { controlPost } from '../../node/interfaces/api/control-client.ts'
import { uniqueName } from '../lab/labs.ts'
import { olderDaemon, PREVIOUS_RELEASE } from '../older-version.ts'
import { eventually } from '../patience.ts'
import { temporaryDirectory } from '../temporary.ts'
import { sh, SUPERVISED, untilConverged, untilStatus, writeConfig } from './hosts.ts'
import { LineClients } from './line-clients.ts'

const HOSTS = ['h1', 'h2']
const [PLAIN, TRANSLATED, LISTED, OTHER] = [5300, 5302, 5304, 3000]
const services = [
  { protocol: 'tcp', port: PLAIN },
  { protocol: 'tcp', port: TRANSLATED, targetPort: OTHER },
  { protocol: 'tcp', port: LISTED, allow: ['10.9.0.0/16', '172.17.0.0/16'] },
]
const SERVER = `
  const [net, readline] = ['net', 'readline'].map(require)
  for (const port of [${PLAIN}, ${LISTED}, ${OTHER}])
    net.createServer((socket) => readline.createInterface({ input: socket.on('error', () => 0) }).on('error', () => 0)
      .on('line', () => socket.write(process.argv[1] + '\\n'))).listen(port, () => console.log())`
const NO_UDP_TUNNELS = `nft 'table netdev site { chain in { type filter hook ingress device eth0 priority 0;
  udp dport 7600 drop; }; chain out { type filter hook egress device eth0 priority 0; udp dport 7600 drop; }; }'`
/** Gives the daemon a memory limit of 1 GiB. */
const SMALL_HOST = ['env', 'NODE_OPTIONS=--import=data:text/javascript,process.constrainedMemory=()=>2**30']
const directory = temporaryDirectory('host-defaults')

const MODES = [
  ['floating-VIP mode', {}],
  ['node-IP mode', { publishNodeAddress: true, published: [], publishedRanges: [] }],
] as const

describe.each(MODES)('%s', { tags: 'long' }, (mode, keys) => {
  const name = uniqueName()
  const hasVips = mode === 'floating-VIP mode'
  const held: { what: string; server: string; ask: () => Promise<string> }[] = []
  let lab: Lab
  let box: ChildProcess
  let clients: Record<'program' | 'container', LineClients>

  const post = (path: string) => controlPost(lab.paths('h2').socket, path, {}, 60_000)
  const address = () => (hasVips ? lab.host('h1').published[0]! : lab.host('h2').address)
  const serverOf = (port: number) => clients.program.ask('h2', { host: address(), port })
  const tableSize = async () => (await lab.status('h2')).flowTableEntries
  const older = () => olderDaemon(join(directory, 'older'), PREVIOUS_RELEASE)

  async function hold(client: keyof typeof clients, port: number, server: string): Promise<void> {
    const { state, ask } = await clients[client].open('h2', { host: address(), port })
    const what = `${held.length}: ${client} to port ${port}`
    expect([what, state, await ask()]).toEqual([what, 'open', server])
    held.push({ what, server, ask })
  }

  async function holdLocal(): Promise<void> {
    for (const port of [PLAIN, TRANSLATED, LISTED]) {
      await hold('program', port, 'h2')
      await hold('container', port, 'h2')
    }
  }

  async function restart(host: string, wrapper: readonly string[] = []): Promise<void> {
    await lab.killDaemon(host, 'SIGTERM')
    await lab.startDaemon(host, [...SUPERVISED, ...wrapper])
    await untilConverged(lab, HOSTS)
    const answers = await Promise.all(held.map(async ({ what, ask }) => `${what} ${await ask()}`))
    expect(answers).toEqual(held.map(({ what, server }) => `${what} ${server}`))
    for (const one of HOSTS) {
      const { conditions, paths } = await lab.status(one)
      expect(conditions?.filter(({ code }) => code === 'setting-differs')).toEqual([])
      expect(paths.map(({ open, tunnelPort }) => ({ open, tunnelPort }))).toEqual([{ open: true }])
    }
  }

  /** Holds a connection that has left h2 during a drain. The access list lacks the node IPs, so its clients stay. */
  async function holdRedirected(): Promise<void> {
    await post('/v1/drain')
    await eventually(
      'the backend node',
      () => serverOf(PLAIN),
      (server) => server === 'h1',
    )
    await hold('program', PLAIN, 'h1')
    await hold('program', LISTED, 'h2')
    await post('/v1/undrain')
    await eventually(
      'the backend node',
      () => serverOf(TRANSLATED),
      (server) => server === 'h2',
    )
  }

  beforeAll(async () => {
    const options = { segments: 1, hostsPerSegment: 2, gossipPreset: 'wan', datapath: 'bpf' } as const
    const overrides = onEveryHost(options, { ...keys, services, exits: { restartLeaseMs: 300_000 } })
    lab = await labUp({ name, ...options, servers: false, daemons: false, overrides })
    for (const host of HOSTS) {
      await sh(lab, host, NO_UDP_TUNNELS)
      await once(lab.spawn(host, [process.execPath, '-e', SERVER, host]).stdout!, 'data')
    }
    box = lab.spawn('h2', ['unshare', '--net', 'sh', '-c', 'echo; exec cat'])
    await once(box.stdout!, 'data')
    const inBox = ['nsenter', '-n', '-t', String(box.pid)]
    await sh(
      lab,
      'h2',
      `set -e; ip link add docker0 type veth peer name eth0 netns ${box.pid}; sysctl -qw net.ipv4.ip_forward=1
       ip address add 172.17.0.1/16 dev docker0; ip link set docker0 up
       nft 'table ip site { chain out { type nat hook postrouting priority 100; iifname docker0 masquerade; }; }'
       ${inBox.join(' ')} sh -ec 'ip address add 172.17.0.2/16 dev eth0; ip link set eth0 up
         ip route add default via 172.17.0.1'`,
    )
    clients = {
      program: new LineClients(lab),
      container: new LineClients({
        spawn: (_, argv, stdio) => spawn('nsenter', [...inBox.slice(1), ...argv], { stdio }),
      }),
    }
    for (const host of HOSTS) await lab.startDaemon(host, [...SUPERVISED, ...older()])
    await untilConverged(lab, HOSTS)
    await holdLocal()
    await hold('program', OTHER, 'h2')
  })
  afterAll(async () => {
    for (const one of Object.values(clients ?? {})) one.close()
    box?.kill()
    await labDown(name)
  })

  test("the clients' node is upgraded first, and then redirects them to the older node", async () => {
    await restart('h2', SMALL_HOST)
    expect(await tableSize()).toBe(1_048_576)
    await holdLocal()
    await holdRedirected()
  })

  test('the other node is upgraded, and both restart', async () => {
    await restart('h1')
    await holdRedirected()
    await restart('h2')
  })

  test('both nodes are rolled back', async () => {
    await restart('h2', older())
    await restart('h1', older())
  })

  test('the flow table follows the memory once no flows are inherited', async () => {
    await sh(lab, 'h2', 'dpr node stop --timeout 0s || true')
    await lab.terminateDaemon('h2')
    await lab.startDaemon('h2', [...SUPERVISED, ...SMALL_HOST])
    await eventually('the table size', tableSize, (entries) => entries === 65_536)
  })
})

describe('a host that lacks a feature', { tags: 'long' }, () => {
  const name = uniqueName()
  let lab: Lab

  beforeAll(async () => {
    lab = await labUp({ name, segments: 1, hostsPerSegment: 1, datapath: 'bpf', daemons: false })
    const check = { type: 'program', command: '/bin/true', timeoutMs: 30_000 }
    writeConfig(lab, 'h1', lab.paths('h1').config, { services: [{ protocol: 'tcp', port: 80, check }] })
  })
  afterAll(() => labDown(name))

  test.each([
    ['a cgroup for its check program', 'true', ['setpriv', '--bounding-set', '-sys_admin'], /cgroup/u],
    [
      'a free tc priority on lo',
      'tc qdisc add dev lo clsact; tc filter add dev lo ingress prio 48100 protocol ip u32 match u8 0 0',
      [],
      /tc filter on lo/u,
    ],
  ])('serves without %s, and says once that local clients stay', async (_, script, wrapper, reason) => {
    await sh(lab, 'h1', script)
    await lab.startDaemon('h1', wrapper)
    await untilConverged(lab, ['h1'])
    const { conditions, checks } = await untilStatus(lab, 'h1', (status) => status.checks[0]?.tested === true)
    expect(conditions?.filter(({ text }) => text.includes('local clients'))).toMatchObject([
      { code: 'local-clients-stay', text: expect.stringMatching(reason) as string },
    ])
    expect(checks).toMatchObject([{ health: 'healthy', why: null }])
    await lab.terminateDaemon('h1')
  })
})
