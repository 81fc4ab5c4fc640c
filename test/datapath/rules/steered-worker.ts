/**
 * A real TUN worker behind steering filters in the calling thread's network namespace, with a client in another one.
 *
 *   client 10.77.9.9 ── peer0 ══ eth0 10.77.9.1 ─ tc ─▶ dpr0 ─ worker ─▶ local stack, 10.1.9.1:80 on lo
 */
import { execFileSync } from 'node:child_process'
import { writeFileSync } from 'node:fs'
import { expect } from 'vitest'
import { parseIpv4 } from '../../../system/ip/ip-text.ts'
import { boottimeMs } from '../../../system/linux/libc.ts'
import { addLine, wantedFilters } from '../../../datapath/linux/tc.ts'
import { parseMac } from '../../../system/ip/bytes.ts'
import type { Snapshot } from '../../../datapath/snapshot.ts'
import { WorkerDatapath } from '../../../datapath/tun/worker-datapath.ts'
import { member, tableOf } from '../../../lab/harness/core-harness.ts'
import { untilPasses } from '../../patience.ts'

export const P = '10.1.9.1'
export const CLIENT = '10.77.9.9'
const HOST = '10.77.9.1'
const HOST_MAC = '02:00:00:77:09:01'
const DEVICE = 'dpr0'

export const command = (file: string, line: string, input = ''): string =>
  execFileSync(file, line.split(' '), { input, encoding: 'utf8' })

/** Connects this namespace to the namespace of the client process. */
export async function connectClient(pid: number): Promise<void> {
  for (const name of ['all', 'default']) writeFileSync(`/proc/sys/net/ipv4/conf/${name}/rp_filter`, '0')
  command('ip', 'link set lo up')
  command('ip', `link add eth0 address ${HOST_MAC} type veth peer name peer0`)
  // The child enters its own namespace shortly after it has started.
  await untilPasses(() => command('ip', `link set peer0 netns ${pid}`), { everyMs: 50 })
  command('ip', `address add ${HOST}/24 dev eth0`)
  command('ip', `address add ${P}/32 dev lo`)
  command('ip', 'link set eth0 up')
  const there = `--net=/proc/${pid}/ns/net ip`
  command('nsenter', `${there} address add ${CLIENT}/24 dev peer0`)
  command('nsenter', `${there} link set peer0 up`)
  command('nsenter', `${there} route add ${P}/32 via ${HOST}`)
}

/** Starts a worker that keeps all flows local, and steers the VIP's traffic to it. */
export async function startWorker(flowTableEntries: number, peers: Snapshot['members'] = []): Promise<WorkerDatapath> {
  const [listed] = JSON.parse(command('ip', '-j link show eth0')) as { ifindex: number }[]
  const datapath = new WorkerDatapath({
    device: DEVICE,
    links: [{ name: 'eth0', ifindex: listed!.ifindex, mac: parseMac(HOST_MAC), address: parseIpv4(HOST) }],
    flowTableEntries,
    announce: { scheduleMs: [0], everyMs: 5_000 },
    hashKey: new Uint8Array(16).fill(7),
  })
  await datapath.open()
  datapath.publish({
    version: 1,
    self: 0,
    members: [member('a', HOST, { mode: 'self', macs: [] }), ...peers],
    addresses: [{ address: parseIpv4(P), role: 'other', flowMisses: { do: 'local' } }],
    services: [{ protocol: 6, port: 80, table: 0 }],
    tables: [tableOf({ localLimit: Infinity, ring: new Uint16Array(0) })],
    leaseUntilMs: boottimeMs() + 3_600_000,
  })
  await untilPasses(() => expect(datapath.state().snapshotVersion).toBe(1))
  const filters = wantedFilters({ mac: HOST_MAC }, [HOST], [P]).map((filter) => addLine('eth0', filter, DEVICE))
  command('tc', '-batch -', `${['qdisc add dev eth0 clsact', ...filters].join('\n')}\n`)
  return datapath
}
