/**
 * The checks for each kernel, in execution order. A check may depend on state from earlier checks. The test file reads
 * this list for the names, and the VM runs it.
 *
 * h1 and h2 redirect to each other by `mac`, and both to and from h3 by `ipip`. h4 has no daemon.
 */
import assert from 'node:assert/strict'
import { readdirSync } from 'node:fs'
import { join } from 'node:path'
import { loadObject } from '../../../datapath/kernel/loader/libbpf.ts'
import { untilPasses } from '../../patience.ts'
import { publishIpv6 } from './ipv6.ts'
import { pushesArrive, PUSHING } from './load-push.ts'
import type { Wiring } from './nics.ts'
import { programsIn } from './programs.ts'
import { Stage, type AddressKind } from './stage.ts'
import { Connection, Kept } from './traffic.ts'

/** Version of each kernel, by the release of Debian that brings it. */
export const KERNELS = { bullseye: '5.10', bookworm: '6.1', trixie: '6.12' } as const
export type Kernel = keyof typeof KERNELS

export interface Check {
  readonly name: string
  /** Kernels on which the check runs; all unless given. */
  readonly on?: readonly Kernel[]
  readonly run: (machine: Machine) => Promise<void> | void
}

/** State that the checks on one machine share. */
export class Machine {
  readonly wiring: Wiring
  #stage: Stage | undefined

  constructor(wiring: Wiring) {
    this.wiring = wiring
  }

  async build(): Promise<Stage> {
    return (this.#stage = await Stage.build(this.wiring))
  }

  get stage(): Stage {
    assert.ok(this.#stage, 'there is no cluster, as the check that builds it has failed')
    return this.#stage
  }

  /** Lines that were logged since the last call. */
  newLogs(): string {
    return this.#stage?.newLogs() ?? ''
  }
}

/** Kernels that run the engine in the kernel. */
const WITH_DATAPATH: readonly Kernel[] = ['bookworm', 'trixie']
const OBJECTS = join(import.meta.dirname, '..', '..', '..', 'datapath', 'kernel', 'programs')
/** Configuration with the tun engine, and everything that it sends in WireGuard. */
const ENCRYPTED = { encryption: 'all', datapath: { engine: 'tun' } }
/** Length of a transfer, which makes super-packets on their way through all hosts. */
const EXCHANGED_BYTES = 300_000

export const CLUSTER_CHECKS: readonly Check[] = [
  { name: 'a host adds an IPv6 VIP, and neighbors resolve it', run: publishIpv6 },
  {
    name: 'a cluster starts with the eBPF datapath',
    on: WITH_DATAPATH,
    run: async (machine) => {
      const { lab } = await started(machine)
      for (const host of ['h1', 'h2', 'h3']) {
        const { datapath, datapathReason, bypass, warnings } = await lab.status(host)
        assert.deepEqual(
          { datapath, datapathReason, warnings },
          { datapath: 'bpf', datapathReason: null, warnings: [] },
        )
        assert.ok(bypass.active, bypass.reason)
      }
    },
  },
  {
    name: 'a cluster starts with the TUN datapath, and reports why',
    on: ['bullseye'],
    run: async (machine) => {
      const { lab } = await started(machine)
      for (const host of ['h1', 'h2', 'h3']) {
        const { datapath, datapathReason, bypass, warnings } = await lab.status(host)
        assert.deepEqual({ datapath, warnings }, { datapath: 'tun', warnings: [] })
        assert.match(datapathReason ?? '', /Linux 5\.10\S* is too old/u)
        assert.ok(bypass.active, bypass.reason)
      }
    },
  },
  { name: 'redirects by mac', run: ({ stage }) => exchange(stage, 'h1', 'h2', 'mac') },
  { name: 'redirects by ipip', run: ({ stage }) => exchange(stage, 'h1', 'h3', 'ipip') },
  { name: 'redirects IPv6 by mac', run: ({ stage }) => exchange(stage, 'h1', 'h2', 'mac', 'published6') },
  { name: 'redirects IPv6 by ipip', run: ({ stage }) => exchange(stage, 'h1', 'h3', 'ipip', 'published6') },
  {
    name: 'a restart loses no connection',
    run: ({ stage }) => keptThrough(stage, () => stage.again('h1', 'SIGTERM')),
  },
  { name: 'works behind an IPVS director', on: WITH_DATAPATH, run: ({ stage }) => directed(stage) },
  {
    name: 'a kernel tunnel device decapsulates packets after the daemon is killed',
    on: WITH_DATAPATH,
    run: ({ stage }) => opened(stage),
  },
  {
    name: 'a kill and a restart with the other datapath lose no connection',
    on: WITH_DATAPATH,
    run: ({ stage }) =>
      keptThrough(stage, async () => {
        for (const host of ['h3', 'h1']) await stage.again(host, 'SIGKILL', ENCRYPTED)
      }),
  },
  {
    name: 'a kill loses no connection',
    on: ['bullseye'],
    run: ({ stage }) => keptThrough(stage, () => stage.again('h1', 'SIGKILL')),
  },
  { name: 'encrypts with kernel WireGuard', on: WITH_DATAPATH, run: ({ stage }) => encrypted(stage) },
  {
    name: 'node-IP mode balances TCP through WireGuard in both directions',
    run: ({ stage }) => shared(stage),
  },
  { name: 'node-IP mode balances UDP', run: ({ stage }) => sharedInUdp(stage) },
  { name: 'a stop reverts all host changes', run: ({ stage }) => stage.stopAndCompare() },
  {
    name: 'nodes push their load',
    on: WITH_DATAPATH,
    run: async ({ stage }) => {
      await stage.start(['h1', 'h2'], PUSHING)
      const { published, published6 } = stage.lab.host('h1')
      await pushesArrive(stage, [...published, ...published6])
      await stage.stopAndCompare()
    },
  },
]

/** Makes one check for each program of the project. */
export function programChecks(): Check[] {
  const objects = readdirSync(OBJECTS).filter((name) => name.endsWith('.bpf.o'))
  return objects.toSorted().flatMap((path) =>
    programsIn(join(OBJECTS, path)).map((program) => ({
      name: `${program} loads`,
      // Programs of the engine itself load only on kernels that run it.
      ...(path === 'dpr.bpf.o' && { on: WITH_DATAPATH }),
      run: () => loadObject({ path, programs: [program], maps: [] }).close(),
    })),
  )
}

async function started(machine: Machine): Promise<Stage> {
  const stage = await machine.build()
  await stage.start(['h1', 'h2', 'h3'])
  return stage
}

/** Makes a transfer each way through the engine of `entryNode`, which must have sent it by `mode`. */
export async function exchange(
  stage: Stage,
  entryNode: string,
  host: string,
  mode: 'mac' | 'ipip' | 'nat',
  kind?: AddressKind,
  bytes = EXCHANGED_BYTES,
): Promise<void> {
  const before = await stage.lab.status(entryNode)
  // NAT mode has no request meter.
  const isMetered = mode !== 'nat'
  const responses = async () => (isMetered ? (await stage.lab.status(host)).requests!.services[0]!.responses : 0)
  const connection = await stage.connection(entryNode, host, kind)
  const responsesBefore = await responses()
  await connection.exchange(bytes)
  connection.close()
  // Packets that the kernel counts show in the status a little later.
  const after = await untilPasses(async () => {
    const { packets, drops } = await stage.lab.status(entryNode)
    assert.ok(packets[mode] > before.packets[mode], `none of ${JSON.stringify(packets)} went by ${mode}`)
    if (isMetered) assert.ok((await responses()) > responsesBefore, `the request meter of ${host} has seen no response`)
    return drops
  })
  // All hosts share one slow CPU. A worker that it has stalled sheds a SYN by design, and the client retransmits it.
  assert.deepEqual({ ...after, overload: 0 }, { ...before.drops, overload: 0 })
}

/** Keeps connections that h1 passes on, by either mode, and some that end there, while `change` happens. */
async function keptThrough(stage: Stage, change: () => Promise<void>): Promise<void> {
  const ways = [
    ['h1', 'h2'],
    ['h1', 'h3'],
    ['h2', 'h1'],
    ['h3', 'h1'],
  ] as const
  const connections = await Promise.all(ways.map(([entryNode, host]) => stage.connection(entryNode, host)))
  const kept = new Kept(connections)
  await change()
  await kept.end()
}

/**
 * Checks that others understand the tunnels that h1 sends by `ipip`: h3 loses its daemon, and all that the daemon has left to
 * take tunnels apart, and gets a device of the kernel.
 */
async function opened(stage: Stage): Promise<void> {
  const kept = new Kept([await stage.connection('h1', 'h3')])
  await stage.kill('h3')
  await stage.run('h3', 'tc qdisc del dev eth0 clsact')
  await stage.run('h3', 'ip link add opener type ipip local 10.2.0.1 && ip link set opener up')
  await stage.run('h3', 'sysctl -qw net.ipv4.conf.all.rp_filter=0 net.ipv4.conf.opener.rp_filter=0')
  await kept.goOn()
  await stage.run('h3', 'ip link del opener')
  await stage.start(['h3'])
  await kept.end()
}

/**
 * Checks a site that moves from IPVS to DPR: its router still sends the address to the director h4, and that to h3, in direct
 * routing.
 */
async function directed(stage: Stage): Promise<void> {
  const [address] = stage.lab.host('h3').published
  const [director, server] = [stage.lab.host('h4').address, stage.lab.host('h3').address]
  await stage.run('h4', `ip address add ${address}/32 dev lo && ipvsadm -A -t ${address}:80 -s rr`)
  await stage.run('h4', `ipvsadm -a -t ${address}:80 -r ${server} -g`)
  await stage.run('router', `ip route add ${address}/32 via ${director}`)
  const connection = await Connection.open(address!)
  await connection.exchange(EXCHANGED_BYTES)
  connection.close()
  // IPVS adds up its counters every two seconds.
  const counted = async () =>
    assert.match(await stage.run('h4', 'ipvsadm -L -n --stats'), new RegExp(`${server}:80 +1 `, 'u'))
  await untilPasses(counted, { everyMs: 500 })
  await stage.run('router', `ip route del ${address}/32`)
  // The director's address must go, or the next daemon finds that somebody else has its address.
  await stage.run('h4', `ipvsadm -C && ip address del ${address}/32 dev lo`)
}

/** Checks hosts whose own addresses are shared, with the engine that this kernel has. */
async function shared(stage: Stage): Promise<void> {
  for (const host of ['h1', 'h3']) {
    await stage.again(host, 'SIGTERM', { encryption: 'all', publishNodeAddress: true })
    assert.equal((await stage.lab.status(host)).encryption?.by, 'kernel')
  }
  await exchange(stage, 'h1', 'h3', 'ipip', 'own')
  await exchange(stage, 'h3', 'h1', 'ipip', 'own')
}

async function sharedInUdp(stage: Stage): Promise<void> {
  for (const host of ['h1', 'h3']) {
    await stage.again(host, 'SIGTERM', { encryption: 'none', tunnels: 'udp', publishNodeAddress: true })
  }
  await exchange(stage, 'h1', 'h3', 'ipip', 'own')
  const { paths } = await stage.lab.status('h1')
  assert.equal(paths.find(({ name }) => name === 'h3')?.tunnelPort, 7_600)
}

/** Checks encryption between the two hosts that are set to it. */
async function encrypted(stage: Stage): Promise<void> {
  for (const host of ['h1', 'h3']) {
    const { datapath, encryption } = await stage.lab.status(host)
    assert.deepEqual([datapath, encryption?.by], ['tun', 'kernel'])
  }
  await exchange(stage, 'h1', 'h3', 'ipip')
  await exchange(stage, 'h3', 'h1', 'ipip')
}
