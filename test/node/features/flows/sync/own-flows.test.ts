/**
 * A node can answer flow lookups for an address once it has loaded the kernel's sockets for that address. Also covers
 * how socket scans are shared and which addresses they include.
 */
import { expect, it } from 'vitest'
import type { HandoffFlows } from '../../../../../datapath/flows/transfer.ts'
import { socketArrays, SocketScope, type LocalSockets } from '../../../../../system/sockets/local-sockets.ts'
import { NO_CPU_ACCOUNT } from '../../../../../gossip/topic.ts'
import { flowsOfSockets, OwnFlows, SocketLists } from '../../../../../node/features/flows/sync/own-flows.ts'
import { CHECK_SOURCES, socketsWithCheck } from '../../../../system/sockets/socket-lists.ts'

const [P, Q] = [0x0a01_0065, 0x0a01_0066]

function setUp(isContinued = false) {
  let nowMs = 0
  let vips = [P]
  const listed: number[][] = []
  const taken: HandoffFlows[] = []
  const counted: LocalSockets[] = []
  const sockets = {
    list: async (scope: SocketScope) => {
      listed.push([...scope.addresses])
      return { ...socketArrays(0) } as LocalSockets
    },
  }
  const scope = (): SocketScope => new SocketScope(vips, [80])
  const own = new OwnFlows({
    datapath: {
      transfer: { take: async (flows: HandoffFlows) => ({ taken: taken.push(flows), refused: 0 }) },
      reconcileLocal: (list: LocalSockets) => void counted.push(list),
    } as never,
    sockets: sockets as never,
    lists: new SocketLists(sockets as never, scope, () => nowMs),
    scope,
    isContinued,
    view: () => ({ self: { index: 0, generation: 1 } }) as never,
    now: () => nowMs,
    reportError: (error) => {
      throw error
    },
  })
  const publish = (...addresses: number[]): void => {
    nowMs += 1_000
    vips = addresses
  }
  return { own, scope, publish, listed, counted, taken }
}

it('no lookups are answered before steering is on, or for a new address before its sockets are loaded', async () => {
  const { own, scope, publish, listed, counted } = setUp()
  await own.recover(scope(), false)
  expect(counted, 'the engine counts them at once').toHaveLength(1)
  expect([own.areKnown, own.hasLoaded(P)]).toEqual([true, false])
  await own.recover(scope(), true)
  publish(P, Q)
  expect([own.hasLoaded(P), own.hasLoaded(Q)]).toEqual([true, false])
  await own.loadNewAddresses()
  expect([own.hasLoaded(Q), listed.length]).toEqual([true, 3])
  await own.loadNewAddresses()
  expect(listed.length).toBe(3)
})

it.each([
  ['a first start', false, [[P], [Q]]],
  ['a restart that keeps the eBPF maps', true, [[], [Q]]],
])('after %s, names the addresses whose packets no datapath has seen', async (_start, isContinued, marks) => {
  const { own, scope, publish, taken } = setUp(isContinued)
  await own.recover(scope(), true)
  publish(P, Q)
  await own.loadNewAddresses()
  expect(taken.map(({ newAddresses }) => [...newAddresses!])).toEqual(marks)
})

it('the sockets of a removed address are loaded again when it is re-added', async () => {
  const { own, scope, publish } = setUp()
  publish(P, Q)
  await own.recover(scope(), true)
  publish(P)
  await own.loadNewAddresses()
  publish(P, Q)
  expect(own.hasLoaded(Q)).toBe(false)
  await own.loadNewAddresses()
  expect(own.hasLoaded(Q)).toBe(true)
})

it.each(CHECK_SOURCES)("a health check's socket is not loaded: from %s", (_title, client) => {
  expect([...flowsOfSockets(socketsWithCheck(client), 0, 0).ports]).toEqual([(2 << 16) | 80])
})

// -- lists of sockets -------------------------------------------------------------------------------------------------

const KNOWN = [1, 2]

class Scene {
  nowMs = 0
  known: number[] | undefined = KNOWN
  /** Addresses of each list of sockets that was made. */
  readonly made: number[][] = []
  readonly lists = new SocketLists(
    {
      list: (scope) => {
        this.made.push([...scope.addresses])
        return Promise.resolve({ client: new Uint32Array(2_500) } as LocalSockets)
      },
      close: () => undefined,
      counters: { listed: 0 } as never,
    },
    () => this.known && new SocketScope(this.known, [80]),
    () => this.nowMs,
  )
}

it('concurrent requests share one scan, and the first caller is charged', async () => {
  const scene = new Scene()
  const billed: number[][] = [[], []]
  const [first, second] = billed.map((ms) => ({ ...NO_CPU_ACCOUNT, add: (one: number) => void ms.push(one) }))
  await Promise.all([scene.lists.list(1, first), scene.lists.list(2, second)])
  expect(billed).toEqual([[9], []])
  scene.nowMs = 51
  await scene.lists.list(2)
  expect(scene.made).toEqual([KNOWN, KNOWN])
})

it('a scan includes an unknown address, and unknown addresses from earlier requests', async () => {
  const scene = new Scene()
  await scene.lists.list(1)
  await scene.lists.list(7)
  scene.nowMs = 100
  await scene.lists.list(8)
  await scene.lists.list(7)
  expect(scene.made).toEqual([KNOWN, [1, 2, 7], [1, 2, 8, 7]])
  scene.known = [1, 2, 7]
  scene.nowMs = 200
  await scene.lists.list(1)
  expect(scene.made.at(-1)).toEqual([1, 2, 7, 8])
})

it('only the latest sixteen unknown addresses are kept', async () => {
  const scene = new Scene()
  for (let address = 10; address < 40; address++) {
    scene.nowMs += 100
    await scene.lists.list(address)
  }
  expect(scene.made.at(-1)!.length).toBe(KNOWN.length + 16)
})

it('nothing is scanned while the node is not serving', async () => {
  const scene = new Scene()
  scene.known = undefined
  expect([await scene.lists.list(1), scene.made]).toEqual([undefined, []])
})
