/** When tunnels use a peer's private address. */
import { expect, it } from 'vitest'
import {
  PrivateNetwork,
  type PrivateNetworkState,
} from '../../../../../node/features/tunnels/wireguard/private-network.ts'
import { peersOf } from '../../../../../node/features/tunnels/wireguard/peers.ts'
import { HOST_ATTACHMENT, memberOf } from '../../../members.ts'

const CONFIG = { nodeAddress: '172.31.0.7', reachedAt: '203.0.113.7' } as const

function scene(config: Partial<PrivateNetworkState['config']> = {}, address = '172.31.16.8', found = 'id-h2') {
  const member = memberOf('h2', {
    gossipAddress: '203.0.113.8',
    attachments: [{ ...HOST_ATTACHMENT, address }],
    accepts: ['251.0.113.7'],
    encryption: { scope: 'all', publicKey: 'key', port: 51_820 },
  })
  const dialed: string[] = []
  const identify = async (endpoint: string) => (dialed.push(endpoint), found)
  const network = new PrivateNetwork(identify, () => undefined)
  let nowMs = 0
  const endpointAfter = async (seconds: number, open = true) => {
    for (let left = seconds; left > 0; left--) {
      const known = [{ member, path: { mode: 'ipip' as const, open, probed: undefined } }]
      network.tick({ config: { ...CONFIG, ...config }, known, nowMs: (nowMs += 1_000) })
      await Promise.resolve()
    }
    return peersOf([member], undefined, network.addresses).get('key')!.endpoint
  }
  return { endpointAfter, dialed }
}

it('a tunnel uses the private address while it works there', async () => {
  const { endpointAfter, dialed } = scene()
  expect([await endpointAfter(60), dialed]).toEqual(['172.31.16.8:51820', ['172.31.16.8:7600']])
  expect(await endpointAfter(5, false)).toBe('203.0.113.8:51820')
  expect(await endpointAfter(590)).toBe('203.0.113.8:51820')
  expect(await endpointAfter(20)).toBe('172.31.16.8:51820')
})

it.each([
  ['another node answers at the private address', scene({}, '172.31.0.8', 'id-other'), 2],
  ['the private address is in another network', scene({}, '10.0.0.8'), 0],
  ['this node has the same private address', scene({}, CONFIG.nodeAddress), 0],
  ['this node is not behind NAT', scene({ reachedAt: undefined }), 0],
])('a tunnel uses the public address if %s', async (_name, { endpointAfter, dialed }, dials) => {
  expect([await endpointAfter(60), dialed.length]).toEqual(['203.0.113.8:51820', dials])
})
