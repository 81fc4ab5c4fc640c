/**
 * A client reuses a port while other nodes still remember its earlier connection. The real flow lookup runs between the
 * forwarding cores of three nodes.
 */
import { describe, expect, it } from 'vitest'
import type { FlowTransfer, FlowTuples, HandoffFlows } from '../../../../../datapath/flows/transfer.ts'
import { WorkerFlowTransfer } from '../../../../../datapath/tun/flow-transfer.ts'
import { B, C, Harness, SELF } from '../../../../../lab/harness/core-harness.ts'
import { tcpPacket } from '../../../../../lab/harness/packets.ts'
import { decodeFlows, FlowLookup } from '../../../../../node/features/flows/sync/flow-lookup.ts'

const EARLIER = 1_000_000
/** Initial sequence numbers of the new connection: from the clock, and after the client's own TIME_WAIT socket. */
const SEQUENCES = { far: EARLIER + 400_000_000, near: EARLIER + 2 + 65_537 }
const VERDICTS = { [SELF]: 'local', [B]: 'mac b', [C]: 'ipip c' }

const segment = (flags: string, sequence: number) => tcpPacket({ sourcePort: 1, flags, sequence })

class Node extends Harness {
  readonly #transfer = new WorkerFlowTransfer(this.core, this.shared.values, () => this.nowMs)
  readonly lookup: FlowLookup

  constructor(backend: number, peers: ReadonlyMap<number, Node> = new Map()) {
    super(backend === SELF ? { localLimit: Infinity } : { ring: Uint16Array.of(backend) })
    const transfer = this.#transfer
    const handoff: Partial<FlowTransfer> = {
      endHere: (flows) => Promise.resolve(transfer.endHere(flows)),
      nextSequences: (flows, where) => Promise.resolve(transfer.nextSequences(flows, where)),
      deny: (flows: FlowTuples) => transfer.deny(flows, this.nowMs),
      take: (flows: HandoffFlows) =>
        new Promise((resolve) => {
          transfer.take(flows, resolve)
          transfer.step(this.nowMs)
        }),
    }
    this.lookup = new FlowLookup({
      asking: {
        ask: (id, _topic, request) => peers.get(Number(id))!.lookup.answer('a', decodeFlows(request)!),
        onAsk: () => () => undefined,
      },
      handoff: handoff as FlowTransfer,
      livePeers: () => [...peers.keys()].map(String),
      isKnown: () => true,
      isAnyAbsent: () => false,
      indexOf: (id) => ({ index: Number(id), generation: 1 }),
      isAnnouncing: () => true,
      reportDispute: () => undefined,
      now: () => this.nowMs,
      random: () => 0,
      reportError: (error) => expect.unreachable(String(error)),
    })
  }

  open(initial: number): void {
    this.send(segment('S', initial))
  }

  openAndClose(initial: number): void {
    this.open(initial)
    for (const flags of ['A', 'AF']) this.send(segment(flags, initial + 1))
  }

  /** Suspends the VIP and resumes it, as after a stall or a failback. Returns the verdict after the packet's lookup. */
  async afterResuming(sequence: number): Promise<string> {
    for (const role of ['other', 'announcer'] as const) {
      this.nowMs += 1_000
      this.change({ addresses: this.snapshot.addresses.map((one) => ({ ...one, role, flowMisses: { do: 'ask' } })) })
    }
    expect(this.send(segment('A', sequence))).toBe('hold')
    await this.lookup.search(this.core.flowMisses.asked.drain()!, this.nowMs)
    return this.send(segment('A', sequence))
  }
}

/** Returns the nodes by index. The first is the entry node, which gives new connections to `backend`. */
function cluster(backend: number): Node[] {
  const peers = new Map([B, C].map((index) => [index, new Node(SELF)]))
  return [new Node(backend, peers), ...peers.values()]
}

describe.each(Object.entries(SEQUENCES))('a handshake with a %s sequence number', (_name, initial) => {
  it.each([
    [SELF, B],
    [B, C],
    [C, B],
  ] as const)('stays on node %i although node %i has closed a connection from the port', async (backend, earlier) => {
    const nodes = cluster(backend)
    nodes[earlier]!.openAndClose(EARLIER)
    for (const index of new Set([SELF, backend])) nodes[index]!.open(initial)
    expect(await nodes[SELF]!.afterResuming(initial + 1)).toBe(VERDICTS[backend])
  })

  it.each([
    [B, C],
    [C, B],
  ] as const)('is found on node %i although the entry node remembers node %i', async (backend, earlier) => {
    const nodes = cluster(earlier)
    for (const index of [SELF, earlier]) nodes[index]!.openAndClose(EARLIER)
    nodes[backend]!.open(initial)
    expect(await nodes[SELF]!.afterResuming(initial + 1)).toBe(VERDICTS[backend])
  })
})

it.each([
  [SELF, B],
  [C, B],
  [B, C],
] as const)('a handshake stays on node %i although node %i still has an earlier socket', async (backend, earlier) => {
  const nodes = cluster(backend)
  nodes[earlier]!.open(EARLIER)
  nodes[earlier]!.send(segment('A', EARLIER + 1))
  for (const index of new Set([SELF, backend])) nodes[index]!.open(SEQUENCES.far)
  expect(await nodes[SELF]!.afterResuming(SEQUENCES.far + 1)).toBe(VERDICTS[backend])
})

it('a handshake whose SYN was retransmitted through another entry node follows that SYN', async () => {
  const nodes = cluster(SELF)
  for (const index of [SELF, B]) nodes[index]!.open(EARLIER)
  expect(await nodes[SELF]!.afterResuming(EARLIER + 1)).toBe('mac b')
})

it.each([
  ['an ACK', 2],
  ['a retransmission', -900_000],
  ['an ACK beyond an outdated sequence number', 130_000],
])('%s of a half-closed connection still reaches its backend node', async (_name, offset) => {
  const nodes = cluster(SELF)
  nodes[B]!.openAndClose(EARLIER)
  expect(await nodes[SELF]!.afterResuming(EARLIER + offset)).toBe('mac b')
})

it("a handshake from the client's TIME_WAIT port is not sent to the node that saw the last ACK", async () => {
  const nodes = cluster(SELF)
  nodes[B]!.openAndClose(EARLIER)
  nodes[B]!.send(segment('A', EARLIER + 2))
  nodes[SELF]!.open(SEQUENCES.near)
  expect(await nodes[SELF]!.afterResuming(SEQUENCES.near + 1)).toBe('local')
})

it('a packet of an unknown connection is not sent to a node that has closed an earlier one', async () => {
  const nodes = cluster(SELF)
  nodes[B]!.openAndClose(EARLIER)
  expect(await nodes[SELF]!.afterResuming(SEQUENCES.far)).toBe('local')
})
