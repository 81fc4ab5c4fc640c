/** Diagnosis of failed handshakes: the entry node asks the backend node where a flow's packets were last seen. */
import { expect, it } from 'vitest'
import type { FlowTuple } from '../../../../../datapath/flows/flow.ts'
import type { FlowTrace } from '../../../../../datapath/flows/trace.ts'
import { SocketList, SocketScope, TCP_SYN_RECV } from '../../../../../system/sockets/local-sockets.ts'
import { Diagnosis, TOPIC_HANDSHAKE } from '../../../../../node/features/health/ejection/diagnosis.ts'
import { NO_COUNTS, type Counts } from '../../../../../node/features/health/ejection/handshake-history.ts'
import { FakeMembership } from '../../../fake-membership.ts'
import { memberOf } from '../../../members.ts'

const FLOW: FlowTuple = {
  protocol: 6,
  clientAddress: 0xc000_0209,
  clientPort: 50_000,
  vip: 0xfa01_0001,
  servicePort: 80,
}

interface Backend {
  /** Creation time of the flow's entry; socket lists are taken at 1,000 and 2,000 ms. Absent: there is no entry. */
  createdMs?: number
  socketPort?: number
  isOld?: true
}

function node(name: string, { createdMs, socketPort }: Backend) {
  const membership = new FakeMembership([memberOf(name, {}, { self: true })])
  const traceFlow = async (flow: FlowTuple) => {
    expect(flow).toEqual(FLOW)
    return { entry: createdMs === undefined ? undefined : { createdMs } } as FlowTrace
  }
  let nowMs = 0
  const listSockets = async () => {
    const list = new SocketList(new SocketScope([FLOW.vip], [80]), (nowMs += 1_000))
    if (socketPort !== undefined) list.add(FLOW.clientAddress, socketPort, FLOW.vip, 80, TCP_SYN_RECV)
    return list.finish()
  }
  return {
    membership,
    diagnosis: new Diagnosis({ membership, datapath: { traceFlow }, listSockets, now: () => nowMs }),
  }
}

it.each<[string, Backend, Partial<Counts>, string]>([
  ['the backend node has no flow entry', {}, {}, 'not-delivered'],
  ['the backend node has only a socket for another client port', { createdMs: 0, socketPort: 50_001 }, {}, 'no-reply'],
  ['the backend node has a half-open socket', { createdMs: 0, socketPort: 50_000 }, {}, 'reply-lost'],
  ['only the next socket scan is newer than the flow', { createdMs: 1_500, socketPort: 50_000 }, {}, 'reply-lost'],
  ['the next socket scan is also older than the flow', { createdMs: 2_500 }, {}, 'unknown'],
  ['the backend node does not support the request', { isOld: true }, {}, 'unknown'],
  ['only spoofed SYNs were answered', { createdMs: 0 }, { replied: 9, retransmitted: 1 }, 'no-reply'],
  ['the entry node saw refusals', {}, { refused: 10 }, 'refused'],
])('%s', async (_name, backend, counts, stage) => {
  const [entry, other] = [node('h1', {}), node('h2', backend)]
  const { name } = TOPIC_HANDSHAKE
  if (!backend.isOld)
    entry.membership.asks.prepare('id-h2', name, (from, bytes) => other.membership.asks.ask(from, name, bytes))
  expect(await entry.diagnosis.stageOf('id-h2', { ...NO_COUNTS, started: 10, ...counts }, FLOW)).toBe(stage)
})

it('a malformed request is rejected, and a malformed response means unknown', async () => {
  const requests = [new Uint8Array(0), new Uint8Array(12).fill(6), new Uint8Array(13).fill(1)]
  expect(requests.map(TOPIC_HANDSHAKE.read)).toEqual([undefined, undefined, undefined])
  const { membership, diagnosis } = node('h1', {})
  membership.asks.prepare('id-h2', TOPIC_HANDSHAKE.name, () => Uint8Array.of(200))
  expect(await diagnosis.stageOf('id-h2', { ...NO_COUNTS, started: 10 }, FLOW)).toBe('unknown')
})
