/** Checks that a server's packets trigger load pushes between h1 and h2, which both have the eBPF datapath. */
import assert from 'node:assert/strict'
import { Mapping } from '../../../datapath/kernel/loader/bpf-maps.ts'
import { mapsOf } from '../../../datapath/kernel/loader/program-info.ts'
import { termsAt } from '../../../datapath/requests/fresh-counts.ts'
import { LOAD_PUSH, METER, PUSH_PEER, PUSH_SET, TERMS } from '../../../datapath/requests/layout.generated.ts'
import { close } from '../../../system/linux/libc.ts'
import { metric } from '../../integration/hosts.ts'
import { eventually, untilPasses } from '../../patience.ts'
import type { Stage } from './stage.ts'
import { Connection } from './traffic.ts'

export const PUSHING = { policy: { name: 'above-average', slowStartMs: 0 } }
const HOSTS = ['h1', 'h2']
const CONNECTIONS = 16
/** The score set of the first service, and the entry of the only peer. */
const SET = 1
const PEER = METER.push + LOAD_PUSH.peers + PUSH_PEER.bytes

export async function pushesArrive(stage: Stage, addresses: readonly string[]): Promise<void> {
  const received = (host: string) => metric(stage.lab, host, 'dpr_load_pushes_total{event="received"}')
  const total = async () => (await received('h1')) + (await received('h2'))
  const meters = await Promise.all(HOSTS.map((host) => meterOf(stage, host)))
  const untilPushing = () => untilPasses(() => meters.forEach((meter) => assertPushing(meter)))
  const connections: Connection[] = []
  await untilPushing()
  for (const address of addresses) {
    const before = await total()
    for (let i = 0; i < CONNECTIONS; i++) {
      await untilPushing()
      connections.push(await Connection.open(address))
    }
    // The daemons alone would send one or two pushes each.
    await eventually(`pushes of a burst to ${address}`, total, (count) => count - before >= CONNECTIONS / 2)
  }
  for (const meter of meters) meter.close()
  for (const connection of connections) await connection.exchange(20_000).finally(() => connection.close())
}

async function meterOf(stage: Stage, host: string): Promise<Mapping> {
  const { pid } = await stage.lab.status(host)
  const programs = await stage.run(host, `cat /proc/${pid}/fdinfo/* | grep prog_id`)
  const maps = programs.match(/\d+/gu)!.flatMap((id) => mapsOf(Number(id)))
  const meter = new Mapping(maps.find(({ name }) => name === 'meter')!.fd, METER.bytes)
  for (const { fd } of maps) close(fd)
  return meter
}

/** A node is silent until the first load reports, and while slow responses make the service look busy. */
function assertPushing({ view, words }: Mapping): void {
  assert.ok(view.getBigUint64(PEER + PUSH_PEER.clock), "the peer's clock is unknown")
  assert.ok(view.getUint32(METER.push + LOAD_PUSH.sets + SET * PUSH_SET.bytes + PUSH_SET.isSending), 'reports decide')
  // After a slow first path probe, h1 would keep the whole burst. Such an imbalance ends the pushes.
  const terms = termsAt(SET, view.getUint32(PEER + PUSH_PEER.member, true))
  assert.ok(words[terms + TERMS.connectionCost / 4], 'the peer seems to be in another region')
}
