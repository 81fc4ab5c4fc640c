/**
 * Says what is known about a peer that sends no gossip, and what to check. A crash, a firewall, a wrong key and a
 * partition can look alike, so no text names a cause. Pure.
 */
import type { PeerJson } from '../../base/schema/control-api.ts'
import { dialOf } from '../display/states.ts'

const CHECK_DAEMON = 'check `systemctl status dpr` or the DPR container on that node'
const CHECK_FIREWALLS = 'check whether a firewall blocks the gossip port'

/** The results of a dial that show a host at the peer's address, each with what to check. */
const ANSWERS = {
  refused: ['its gossip port refuses connections', `${CHECK_DAEMON}, and whether a firewall rejects the gossip port`],
  'no-handshake': [
    'its gossip port accepts connections, but no handshake completes',
    'run `dpr status` on that node to see whether its daemon responds, and check its `gossip.allow`',
  ],
  'handshake-failed': [
    'the handshake at its gossip port fails',
    'compare the key fingerprints in `dpr status` on both nodes, and check `gossip.allow`',
  ],
} as const

/** @returns the observations, and what to check, with commands in backticks */
export function contactOf(peer: PeerJson): readonly [text: string, check: string] {
  const [dial, host] = [dialOf(peer), peer.contact?.host]
  if (dial === 'refused' && host === 'daemon')
    return [`${ANSWERS.refused[0]}, but its daemon answers path probes`, CHECK_FIREWALLS]
  if (dial !== undefined && dial !== 'no-answer') return ANSWERS[dial]
  const text = dial === undefined ? 'gossip probes time out' : 'connections to its gossip port get no answer'
  if (host === 'daemon') return [`${text}, but its daemon answers path probes`, CHECK_FIREWALLS]
  if (host === 'answers') return [`${text}, but its host answers probes`, `${CHECK_FIREWALLS}, and ${CHECK_DAEMON}`]
  return [
    host === 'silent' ? `${text}, and its host answers no probe` : text,
    `check the host, and the network and firewalls on the way to ${peer.address}; ` +
      `if it was removed permanently, run \`dpr peers forget ${peer.name}\`, which retires any VIP that only it lists`,
  ]
}
