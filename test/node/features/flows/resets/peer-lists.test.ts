/** What a peer's list of connections can cause, also if the peer is malicious. */
import { expect, it } from 'vitest'
import type { ProbedConnection } from '../../../../../datapath/flows/flow.ts'
import { Connections } from '../../../../../node/features/flows/resets/connections.ts'
import type { ConnectionSelector } from '../../../../../node/features/flows/resets/end-connections.ts'
import { type ListBatch, LISTED_MAX, packConnections } from '../../../../../node/features/flows/resets/list-messages.ts'
import { PeerLists } from '../../../../../node/features/flows/resets/peer-lists.ts'
import { ipNumber } from '../../../../../system/ip/ip-text.ts'
import { clusterStateOf } from '../../../cluster-states.ts'
import { memberOf } from '../../../members.ts'

const VIP = '10.1.0.101'

function connection(clientPort: number, client = '192.0.2.1', address = VIP, port = 80): ProbedConnection {
  return { client: ipNumber(client), vip: ipNumber(address), ports: clientPort * 0x1_0000 + port }
}

function scene() {
  let boot = 0
  const stateNow = () =>
    clusterStateOf({
      members: [memberOf('h1', { homes: [VIP] }, { self: true }), memberOf('h2', { bootId: `${boot}` })],
    })
  let state = stateNow()
  const selectors: ConnectionSelector[] = []
  const lists = new PeerLists({
    clusterState: () => state,
    connections: new Connections({ exportFlows: () => Promise.reject(new Error('no datapath')) }, () => state),
    endConnections: (selector) => new Promise(() => void selectors.push(selector)),
    saved: [],
    record: () => undefined,
  })
  return {
    selectors,
    send: (connections: ProbedConnection[], changes: Partial<ListBatch> = {}): boolean => {
      const batch = { bootId: `${boot}`, list: 1, offset: 0, isLast: true, packed: packConnections(connections) }
      const isAccepted = lists.receive(memberOf('h2').record.id, { ...batch, ...changes })
      lists.follow(state)
      return isAccepted
    },
    /** @returns the client ports that are probed */
    reboot: (): number[] => {
      boot++
      state = stateNow()
      lists.follow(state)
      return selectors.at(-1)!.connections!.map(({ ports }) => ports >>> 16)
    },
  }
}

it('causes only probes, from service ports to valid clients, and only after the host is gone', () => {
  const { send, reboot, selectors } = scene()
  const invalid = ['127.0.0.1', '224.0.0.1', '255.255.255.255', VIP].map((client) => connection(2, client))
  send([
    connection(1),
    connection(1),
    ...invalid,
    connection(3, undefined, '10.1.0.1'),
    connection(4, undefined, VIP, 22),
  ])
  expect(selectors).toEqual([])
  reboot()
  expect(selectors).toEqual([{ reason: 'server-gone', connections: [connection(1)], verdict: expect.any(Function) }])
})

it('extends a list only without a gap, and from the same boot', () => {
  const { send, reboot } = scene()
  send([connection(1)])
  for (const changes of [{ offset: 2 }, { offset: 1, list: 2 }, { bootId: 'another' }])
    expect(send([connection(2)], changes)).toBe(false)
  send([connection(3)], { offset: 1 })
  expect(reboot()).toEqual([1, 3])
})

it.each([
  [false, [2, 1]],
  [true, [2]],
])('replaces a list only by a complete one: %s', (isLast, expected) => {
  const { send, reboot } = scene()
  send([connection(1)])
  send([connection(2)], { list: 2, isLast })
  expect(reboot()).toEqual(expected)
})

it('limits the size of a list, and the probes that feigned reboots cause', { tags: 'long' }, () => {
  const { send, reboot } = scene()
  const full = Array.from({ length: LISTED_MAX }, (_, port) => connection(port))
  const probed = [1, 2, 3].map(() => {
    send(full)
    expect(send([connection(1)], { offset: LISTED_MAX })).toBe(false)
    return reboot().length
  })
  expect(probed).toEqual([LISTED_MAX, LISTED_MAX, 0])
})
