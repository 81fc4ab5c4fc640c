/** Which probes a peer's host gets, and which witness makes their timeouts count. */
import { expect, it } from 'vitest'
import type { Member } from '../../../../gossip/types.ts'
import { probeHost } from '../../../../node/features/reachability/host-probe.ts'
import type { HostFinding } from '../../../../node/features/reachability/hosts.ts'
import type { HostEvidence, Prober } from '../../../../node/features/reachability/prober.ts'
import { HOST_ATTACHMENT, memberOf } from '../../members.ts'

const LINK = { ...HOST_ATTACHMENT, gateways: [], acquaintances: [] }
const elsewhere = (n: number) => ({ segment: 'lan-b', address: `10.2.0.${n}`, mac: '02:00:00:00:00:0b', mtu: 1_500 })
const NEAR = memberOf('h2')
const BOTH = memberOf('h2', { attachments: [...NEAR.record.attachments, elsewhere(2)] })
const FAR = memberOf('h2', { attachments: [elsewhere(2)], gossipAddress: '10.2.0.2' })
const NODE_IP = memberOf('h2', { own: [{ address: '10.1.0.2', inner: '240.0.0.2' }] })
const LIVE = memberOf('h3')
const beside = (status: Member['status']) => memberOf('h4', { attachments: [elsewhere(4)] }, { status })

type Replies = Partial<Pick<HostEvidence, 'onLink' | 'routed'>> & { hasWitness?: boolean }

it.each<[name: string, target: Member, others: Member[], Replies, HostFinding]>([
  ['ARP reply', NEAR, [], { onLink: 'answers', hasWitness: false }, 'answers'],
  ['ARP timeout', NEAR, [], {}, 'silent'],
  ['ARP timeout without a witness', NEAR, [LIVE], { hasWitness: false }, 'unknown'],
  ['ARP request not sent', BOTH, [], { onLink: 'failed' }, 'unknown'],
  ['a host with one interface is not pinged', NEAR, [], { routed: 'answers' }, 'silent'],
  ['a host with two interfaces is pinged', BOTH, [], { routed: 'answers' }, 'answers'],
  ['refused connection', BOTH, [], { onLink: 'answers', routed: 'refuses' }, 'refuses'],
  ['node-IP mode uses no ARP', NODE_IP, [LIVE], { onLink: 'answers' }, 'silent'],
  ['ping not sent', FAR, [LIVE], { routed: 'failed' }, 'unknown'],
  ['two nodes and a router', FAR, [memberOf('h3', {}, { status: 'left' })], {}, 'unvouched'],
  ['two nodes without a router', FAR, [], { hasWitness: false }, 'unknown'],
  ['all peers are lost, and the router answers', FAR, [memberOf('h3', {}, { status: 'dead' })], {}, 'unvouched'],
  ['alone on its segment, and any peer reports', FAR, [LIVE], {}, 'silent'],
  ['the only report is old', FAR, [memberOf('h3', {}, { report: { ageMs: 3_000 } })], {}, 'unknown'],
  ['a peer on its segment reports', FAR, [LIVE, beside('alive')], {}, 'silent'],
  ['its whole segment is lost', FAR, [LIVE, beside('dead')], {}, 'unknown'],
  ['the peer on its segment has left', FAR, [LIVE, beside('left')], {}, 'silent'],
])('%s', async (_, target, others, { onLink = 'silent', routed = 'silent', hasWitness = true }, expected) => {
  const members = [memberOf('h1', {}, { self: true }), target, ...others]
  const input = { members, claimLinks: [LINK], config: { publishNodeAddress: false }, servicePort: undefined, nowMs: 0 }
  const host: Prober['host'] = async (arp, pinged) => ({
    onLink: arp && onLink,
    routed: pinged && routed,
  })
  let connectedMs = -Infinity
  const links = { ask: () => void (connectedMs = hasWitness ? 0 : -Infinity), connectedMs: () => connectedMs }
  expect((await probeHost(target, input, { host }, links)).finding).toBe(expected)
})
