import { afterEach, beforeEach, describe, expect, it, vi } from 'vitest'
import { FLOW_STATES, type FlowState } from '../../../../../datapath/flows/flow.ts'
import { createHandoffFlows, type HandoffFlows } from '../../../../../datapath/flows/transfer.ts'
import { PulledClaims } from '../../../../../node/features/flows/sync/pulled-claims.ts'

const [A, B] = [1, 2]

interface Named {
  state?: FlowState
  word?: HandoffFlows['word']
  protocol?: number
}

/** Flows of one client, by its ports, that end on a member. */
function flowsOf(destination: number, clientPorts: readonly number[], named: Named = {}): HandoffFlows {
  const { state = 'established', word = 'destination', protocol = 6 } = named
  const flows = createHandoffFlows(clientPorts.length, word, 0)
  flows.client.fill(0x0a09_0009)
  flows.ports.set(clientPorts.map((port) => port * 65_536 + 80))
  flows.destination.fill(destination)
  flows.protocol.fill(protocol)
  flows.state.fill(FLOW_STATES.indexOf(state))
  return flows
}

describe('flows that peers report during a flow sync', () => {
  /** Pages that the engine takes: the member that they name, and the clients' ports. */
  let taken: string[]
  let claims: PulledClaims

  const name = async (flows: HandoffFlows): Promise<void> => {
    const { destination, ports } = await claims.admit(flows)
    taken.push([destination[0] === A ? 'a:' : 'b:', ...Array.from(ports, (both) => both >>> 16)].join(' '))
  }

  beforeEach(() => {
    vi.useFakeTimers()
    taken = []
    claims = new PulledClaims()
  })
  afterEach(() => {
    vi.useRealTimers()
  })

  it.each<[string, Named, string[]]>([
    ['go to the only claimant, and to neither of two claimants', {}, ['a: 1', 'b: 3']],
    ['go to neither peer if one has a half-open socket', { state: 'half-open' }, ['a: 1', 'b: 3']],
    [
      'go to the peer that has the socket instead of the redirect target that another peer reports',
      { word: 'rewriter' },
      ['a: 1 2', 'b: 3'],
    ],
    [
      'are tracked separately for UDP and TCP',
      { protocol: 17, state: 'confirmed', word: 'rewriter' },
      ['a: 1 2', 'b: 2 3'],
    ],
  ])('%s', async (_name, named, then) => {
    const heard = [claims.expect(), claims.expect()]
    void name(flowsOf(A, [1, 2]))
    heard[0]!()
    await vi.advanceTimersByTimeAsync(99)
    expect(taken, 'the other one is waited for').toEqual([])
    void name(flowsOf(B, [2, 3], named))
    heard[1]!()
    await vi.advanceTimersByTimeAsync(0)
    expect(taken).toEqual(then)
  })

  it('do not replace a handshake on this node', async () => {
    claims.noteHandshakes(flowsOf(0, [2], { state: 'half-open' }))
    claims.expect()()
    await name(flowsOf(A, [1, 2]))
    expect(taken).toEqual(['a: 1'])
  })

  it("exclude a returning peer's handshakes, and its closing sockets whose port is reused on another node", async () => {
    claims.expect()()
    await name(flowsOf(A, [1], { state: 'half-open' }))
    await name(flowsOf(B, [2], { state: 'half-open' }))
    await name(claims.withoutOutdated(flowsOf(B, [1, 2, 3], { state: 'fin' })))
    expect(taken.at(-1)).toBe('b: 2 3')
    expect(claims.withoutOutdated(flowsOf(B, [4], { state: 'half-open' })).client).toHaveLength(0)
  })

  it('do not wait for an unresponsive peer; its late claim removes the flow from the first claimant, once', async () => {
    const heard = [claims.expect(), claims.expect()]
    void name(flowsOf(A, [1, 2]))
    heard[0]!()
    await vi.advanceTimersByTimeAsync(100)
    expect(taken).toEqual(['a: 1 2'])
    await name(flowsOf(B, [2, 3]))
    await name(flowsOf(A, [1, 2]))
    await name(flowsOf(B, [2, 3]))
    expect(taken.slice(1)).toEqual(['b: 2 3', 'a: 1', 'b: 3'])
  })
})
