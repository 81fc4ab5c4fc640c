/** A client retransmits its SYN through another entry node, and its later packets reach the first entry node again. */
import { describe, expect, it } from 'vitest'
import { FLOW_STATES, type FlowState } from '../../../datapath/flows/flow.ts'
import { createHandoffFlows } from '../../../datapath/flows/transfer.ts'
import { WorkerFlowTransfer } from '../../../datapath/tun/flow-transfer.ts'
import { B, C, type Harness } from '../../../lab/harness/core-harness.ts'
import { tcpPacket } from '../../../lab/harness/packets.ts'

const data = () => tcpPacket({ sourcePort: 1, flags: 'AP', sequence: 8, acknowledgement: 5_000 })

function pass(h: Harness, ms: number): void {
  h.nowMs += ms
  h.keepUp()
}

/** Answers the pending flow lookup. */
export function answer(h: Harness, backend: number, state: FlowState): void {
  const asked = h.core.flowMisses.asked.drain()!
  const [client, vip, ports] = asked
  const flows = createHandoffFlows(1, 'all', h.nowMs)
  const fields = { protocol: 6, client, vip, ports, state: FLOW_STATES.indexOf(state), destination: backend }
  for (const [name, value] of Object.entries({ ...fields, generation: 1 })) flows[name as 'client'][0] = value!
  const transfer = new WorkerFlowTransfer(h.core, h.shared.values, () => h.nowMs)
  transfer.nextSequences(asked, 'elsewhere')
  transfer.take(flows, () => undefined)
  transfer.step(h.nowMs)
  h.keepUp()
}

export function retransmittedSynRules(Kind: typeof Harness): void {
  const halfOpen = (address: object): Harness => {
    const h = new Kind()
    h.change({ addresses: h.snapshot.addresses.map((one) => ({ ...one, flowMisses: { do: 'wait' }, ...address })) })
    expect(h.send(tcpPacket({ sourcePort: 1, sequence: 7 }))).toBe('mac b')
    return h
  }

  describe('a half-open anycast flow whose next packet is a second late', () => {
    const late = (): Harness => {
      const h = halfOpen({ isAnycast: true })
      pass(h, 1_000)
      expect(h.send(data())).toBe('hold')
      return h
    }

    it.each<[string, number, FlowState, string]>([
      ['moves to a peer that has the connection established', C, 'established', 'ipip c'],
      ['moves to a peer that has the only half-open socket', C, 'half-open', 'ipip c'],
      ['stays if its backend node has the half-open socket', B, 'half-open', 'mac b'],
    ])('%s', (_title, backend, state, then) => {
      const h = late()
      answer(h, backend, state)
      expect(h.send(data())).toBe(then)
    })

    it.each([
      ['local flow waits for', true, 'hold'],
      ['redirected flow does not wait for', false, 'mac b'],
    ])('a %s a stalled control plane', (_title, fromMember, then) => {
      const h = halfOpen({ isAnycast: true })
      h.send(tcpPacket({ sourcePort: 1, sequence: 7 }), { fromMember })
      pass(h, 1_000)
      h.expireLease()
      expect(h.send(data())).toBe(then)
    })

    /** Lets one attempt of the lookup time out, and replays the held packet. */
    const timeOut = (h: Harness): string => {
      const [client, vip, ports] = h.core.flowMisses.asked.drain()!
      pass(h, 3_100)
      const hash = h.core.flows.hashOf(client!, vip!, ports!, 6)
      expect(h.core.flowMisses.mayReplay(hash, client!, vip!, ports!, h.nowMs)).toBe(true)
      return h.send(data())
    }

    it('is looked up three times, to outlast a short network outage, and then stays', () => {
      const h = late()
      expect([timeOut(h), timeOut(h), timeOut(h)]).toEqual(['hold', 'hold', 'mac b'])
    })

    it('is looked up again if the entry that it followed after a timeout is removed', () => {
      const h = late()
      while (timeOut(h) === 'hold');
      const [entry] = h.core.flows.used()
      h.core.flows.remove(entry!)
      expect(h.send(data())).toBe('hold')
      answer(h, C, 'established')
      expect(h.send(data())).toBe('ipip c')
    })
  })

  it("an anycast flow that a peer forwards to the wrong node triggers a lookup, which removes the peer's entry", () => {
    const h = halfOpen({ isAnycast: true })
    expect(h.send(data())).toBe('mac b')
    expect(h.send(data(), { fromMember: true })).toBe('drop loop')
    expect(h.core.flowMisses.asked.drain()).toHaveLength(3)
  })

  it('a lookup for a local half-open flow from before a failback knows the sequence number of the held packet', () => {
    const h = new Kind({ localLimit: Infinity })
    expect(h.send(tcpPacket({ sourcePort: 1, sequence: 7 }))).toBe('local')
    for (const role of ['other', 'announcer'] as const) {
      pass(h, 1_000)
      h.change({ addresses: h.snapshot.addresses.map((one) => ({ ...one, role, flowMisses: { do: 'ask' } })) })
    }
    expect(h.send(data())).toBe('hold')
    const transfer = new WorkerFlowTransfer(h.core, h.shared.values, () => h.nowMs)
    expect([...transfer.nextSequences(h.core.flowMisses.asked.drain()!, 'elsewhere')]).toEqual([8])
  })

  it('a lookup for an open flow from before a failback knows the sequence number of the held packet', () => {
    const h = halfOpen({})
    expect(h.send(data())).toBe('mac b')
    for (const role of ['other', 'announcer'] as const) {
      pass(h, 1_000)
      h.change({ addresses: h.snapshot.addresses.map((one) => ({ ...one, role, flowMisses: { do: 'ask' } })) })
    }
    expect(h.send(tcpPacket({ sourcePort: 1, flags: 'A', sequence: 2 ** 30, acknowledgement: 1 }))).toBe('hold')
    const transfer = new WorkerFlowTransfer(h.core, h.shared.values, () => h.nowMs)
    expect([...transfer.nextSequences(h.core.flowMisses.asked.drain()!, 'elsewhere')]).toEqual([2 ** 30])
  })

  it.each<[number, FlowState, string]>([
    [C, 'established', 'ipip c'],
    [B, 'half-open', 'mac b'],
  ])('a half-open flow from before a failback is looked up once: node %i reports it as %s', (backend, state, then) => {
    const h = halfOpen({})
    for (const role of ['other', 'announcer'] as const) {
      pass(h, 1_000)
      h.change({ addresses: h.snapshot.addresses.map((one) => ({ ...one, role })) })
    }
    expect(h.send(data())).toBe('hold')
    answer(h, backend, state)
    expect(h.send(data())).toBe(then)
  })
}
