/** Checks that a server's packets trigger load pushes between h1 and h2, which both have the eBPF datapath. */
import assert from 'node:assert/strict'
import { Mapping } from '../../../datapath/kernel/loader/bpf-maps.ts'
import { mapsOf } from '../../../datapath/kernel/loader/program-info.ts'
import { FreshCounts, termsAt } from '../../../datapath/requests/fresh-counts.ts'
import { LOAD_PUSH, METER, PUSH_PEER, PUSH_SET, TERMS } from '../../../datapath/requests/layout.generated.ts'
import { close } from '../../../system/linux/libc.ts'
import { eventually } from '../../patience.ts'
import type { Stage } from './stage.ts'
import { Connection } from './traffic.ts'

export const PUSHING = { policy: { name: 'above-average', slowStartMs: 0 } }
const HOSTS = ['h1', 'h2']
/** For all addresses together. On a slow machine h1 may keep them all, and a larger imbalance would end the pushes. */
const CONNECTIONS = 8
/** The score set of the first service, and the entry of the only peer. */
const SET = 1
const PEER = METER.push + LOAD_PUSH.peers + PUSH_PEER.bytes

type State = ReturnType<typeof stateOf>

export async function pushesArrive(stage: Stage, addresses: readonly string[]): Promise<void> {
  const meters = await Promise.all(HOSTS.map((host) => meterOf(stage, host)))
  const states = () => meters.map(stateOf)
  // A node is silent until the first load reports, and while slow responses make the service look busy.
  const untilPushing = () => eventually('pushing', states, (all) => all.every((one) => one.hasClock && one.isSending))
  const count = CONNECTIONS / addresses.length
  const connections: Connection[] = []
  for (const address of addresses) {
    const start = await untilPushing()
    let prompt = 0
    for (let i = 0; i < count; i++) {
      const before = await untilPushing()
      connections.push(await Connection.open(address))
      // The SYN-ACK triggers the push, so it has left before the greeting. The daemon's would follow later.
      if (growth('sent', before, states()) > 0) prompt++
    }
    assert.ok(
      prompt >= count / 2,
      `${prompt} pushes for ${count} connections to ${address}: ${JSON.stringify(states())}`,
    )
    // A slow machine may delay a push until it is rejected, but loses none.
    await eventually(`pushes for ${address} since ${JSON.stringify(start)}`, states, (now) => {
      const received = growth('received', start, now)
      return received >= count / 2 && received + growth('rejected', start, now) >= growth('sent', start, now)
    })
  }
  for (const meter of meters) meter.close()
  for (const connection of connections) await connection.exchange(20_000).finally(() => connection.close())
}

function growth(counter: 'sent' | 'received' | 'rejected', before: State[], after: State[]): number {
  return after.reduce((sum, state, i) => sum + state[counter] - before[i]![counter], 0)
}

async function meterOf(stage: Stage, host: string): Promise<Mapping> {
  const { pid } = await stage.lab.status(host)
  const programs = await stage.run(host, `cat /proc/${pid}/fdinfo/* | grep prog_id`)
  const maps = programs.match(/\d+/gu)!.flatMap((id) => mapsOf(Number(id)))
  const meter = new Mapping(maps.find(({ name }) => name === 'meter')!.fd, METER.bytes)
  for (const { fd } of maps) close(fd)
  return meter
}

/** Includes what decides whether a node pushes, because a failure prints it. */
function stateOf({ view, words }: Mapping) {
  const fresh = new FreshCounts(words, SET)
  const word = (at: number) => view.getUint32(at, true)
  const nodeOf = (member: number) => ({
    connections: fresh.connections(member),
    load: fresh.load(member),
    cost: words[termsAt(SET, member) + TERMS.cost / 4],
    isNear: words[termsAt(SET, member) + TERMS.connectionCost / 4] !== 0,
  })
  return {
    hasClock: view.getBigUint64(PEER + PUSH_PEER.clock) !== 0n,
    isSending: word(METER.push + LOAD_PUSH.sets + SET * PUSH_SET.bytes + PUSH_SET.isSending) !== 0,
    rule: fresh.rule,
    self: nodeOf(word(METER.self)),
    peer: nodeOf(word(PEER + PUSH_PEER.member)),
    sent: word(METER.push + LOAD_PUSH.sent),
    received: word(METER.push + LOAD_PUSH.received),
    rejected: word(METER.push + LOAD_PUSH.rejected),
  }
}
