/**
 * Process that hosts gossip-only members. Each runs the real membership protocol on its own node IP, publishes a record
 * like a daemon's, and sends and answers path probes. Started by gossip-only-members.ts.
 */
import { AsyncLocalStorage } from 'node:async_hooks'
import { Socket, type NetConnectOpts } from 'node:net'
import * as libc from '../../../system/linux/libc.ts'
import { linuxFiles } from '../../../node/host/linux/files.ts'
import { sipKey } from '../../../system/siphash.ts'
import { generateIdentity } from '../../../gossip/members/identity.ts'
import { createMembership, createLibp2pNetwork } from '../../../gossip/shell.ts'
import type { Membership } from '../../../gossip/types.ts'
import { PROBE_INTERVAL_MS } from '../../../node/base/constants.ts'
import { raisePriority } from '../../../node/host/process/priority.ts'
import { readClusterKeys } from '../../../node/features/members/cluster-keys.ts'
import { VERSION } from '../../../node/base/version.ts'
import { cachedReader, cachedVerifier, recordOf } from '../../simulate/identities.ts'
import { ProbeOnlyDatapath } from './probe-only-datapath.ts'
import { serve } from '../child.ts'
import { sum } from '../statistics.ts'
import { GOSSIP_PORT } from '../../spec.ts'

/** Interval at which members report their loads, that of a daemon. */
const LOAD_EVERY_MS = 100
/** Interval at which packets are looked for: answers may take that much longer than an engine's, which waits for packets. */
const LOOK_EVERY_MS = 25

/** Settings of the members. Their probes are those of daemons. */
const CONFIG = {
  probeIntervalMs: PROBE_INTERVAL_MS,
  // Many members share a thread: whoever is late for that is not to be accused, or refuting it would make all of them late.
  probeTimeoutMs: 1_000,
  probeDeadlineMs: 3_000,
  probeFinalMs: 5_000,
  suspicionMinMs: 6_000,
  // Links are those of a large cluster from the beginning: to make those of a small one first would take most of the time.
  meshMembersMax: 1,
}
/** Caches that the members share: what one of them has verified and read the others need not. */
const verify = cachedVerifier()
const readRecord = cachedReader([])
/** Node address of the member whose work is being done. */
const own = new AsyncLocalStorage<string>()
const members: { address: string; membership: Membership; datapath: ProbeOnlyDatapath; version: number }[] = []
const out = libc.socket(libc.AF_INET, libc.SOCK_RAW | libc.SOCK_NONBLOCK | libc.SOCK_CLOEXEC, libc.IPPROTO_RAW)
if (out < 0) throw new Error(`cannot open a raw socket: ${libc.describeErrno(libc.errno())}`)

/** `published` has the VIPs of this member, and `accepts` has all VIPs of the cluster. */
type MemberSpec = { index: number; address: string; clusterKeyFile: string } & Record<
  'published' | 'accepts' | 'seeds',
  string[]
>

async function start({ index, address, clusterKeyFile, published, accepts, seeds }: MemberSpec): Promise<void> {
  const keys = readClusterKeys(linuxFiles, { clusterKeyFile, gossip: { otherClusterKeyFiles: [] } })
  const mac = `02:64:70:72:ff:${index.toString(16).padStart(2, '0')}`
  const options = {
    privateKey: await generateIdentity(),
    clusterKeys: keys.contents,
    listen: { address, port: GOSSIP_PORT },
    seeds,
    record: recordOf(index, 0, {
      name: `far${index}`,
      gossipAddress: address,
      gossipPort: GOSSIP_PORT,
      attachments: [{ segment: 'far', address, mac, mtu: 1_500 }],
      homes: published,
      announces: published.map((one) => ({ address: one, epoch: 1 })),
      accepts,
      unserved: [],
      routesIpv6: true,
    }),
    software: VERSION,
    config: CONFIG,
    verify,
    readRecord,
    now: libc.boottimeMs,
  }
  const membership = await own.run(address, () => createMembership(createLibp2pNetwork, options))
  await own.run(address, () => membership.start())
  const datapath = new ProbeOnlyDatapath(address, sipKey(keys.probeKeys[0]!), out)
  members.push({ address, membership, datapath, version: -1 })
}

/**
 * Has each member connect from its own node address, by which the others know it. A host has one node address, and the kernel
 * takes that; here it would take anybody's.
 */
function dialFromOwnAddress(): void {
  const connect = Reflect.get(Socket.prototype, 'connect') as (...words: unknown[]) => Socket
  Socket.prototype.connect = function (this: Socket, ...words: unknown[]): Socket {
    // `net.connect` hands over its arguments as a list.
    const [first] = words
    const options = (Array.isArray(first) ? first[0] : first) as NetConnectOpts & { localAddress?: string }
    const address = own.getStore()
    if (address !== undefined) options.localAddress = address
    return Reflect.apply(connect, this, words)
  }
}

function look(): void {
  const nowMs = libc.boottimeMs()
  for (const one of members) {
    const version = one.membership.version()
    if (version !== one.version) one.datapath.follow(one.membership.members(), nowMs)
    one.version = version
    one.datapath.tick(nowMs)
  }
}

/** Returns the fewest nodes that any member sees alive, and the total number of paths that are down. */
function report() {
  const views = members.map(({ membership }) => membership.members().filter(({ status }) => status === 'alive').length)
  return { fewestAlive: Math.min(...views), closed: sum(members, ({ datapath }) => datapath.closed) }
}

export type GossipOnlyMembers = { start: typeof start; report: typeof report }
raisePriority()
dialFromOwnAddress()
setInterval(look, LOOK_EVERY_MS)
setInterval(() => {
  for (const { address, membership } of members) {
    own.run(address, () => membership.setLoad({ load: 0, source: 'flows', ageMs: 0 }))
  }
}, LOAD_EVERY_MS)
serve({ start, report })
