/**
 * Decides when a node without the `encryption` key starts to encrypt (docs/design/encryption.md). Pure.
 *
 *     first start ──▶ new ─── no cleartext cluster found ───────────────────────────▶ on
 *                      │ joins a cleartext cluster                                    ▲
 *                      ▼                                                              │ no member is pending
 *     upgrade ─────▶ pending ◀──▶ ready: has a WireGuard handshake with every member ─┘
 *
 * No transition leaves `on`. A node whose file has the key is always `on` or `off`.
 */
import { withoutReplaced } from '../../gossip/replaced.ts'
import type { EncryptionStage, Member, MemberRecord } from '../../gossip/types.ts'
import { someOf } from '../base/format.ts'
import { present } from './claims.ts'

/** A member that has left may be rebooting, and must not return to a cluster that has switched without it. */
const LEFT_RETURNS_MS = 600_000

type EncryptionFields = Pick<MemberRecord, 'encryption' | 'encryptionStage'>

/** Whether the node still forwards in cleartext, and tries WireGuard beside it. */
export function isBeforeSwitch(stage: EncryptionStage | undefined): boolean {
  return stage === 'pending' || stage === 'ready'
}

/** Whether a member refuses new flows in cleartext. Older versions advertise no stage. */
export function requiresEncryption({ encryption, encryptionStage }: EncryptionFields): boolean {
  return encryption !== undefined || encryptionStage === 'new' || encryptionStage === 'on'
}

export interface StageInputs {
  readonly members: readonly Member[]
  /** Ids of the peers with a recent WireGuard handshake; undefined while this node has no WireGuard device. */
  readonly handshakes: ReadonlySet<string> | undefined
  /** True during the startup period in which this node may not have found its peers yet. */
  readonly isAwaiting: boolean
  readonly nowMs: number
}

export function nextStage(stage: EncryptionStage, inputs: StageInputs): EncryptionStage {
  if (stage === 'new') return stageOfNewNode(inputs)
  if (!isBeforeSwitch(stage)) return stage
  const peers = awaitedPeers(inputs)
  // A node that is alone has not seen WireGuard work.
  const works = peers.length > 0 && peers.every((peer) => present(peer) && inputs.handshakes?.has(peer.record.id))
  if (!works) return 'pending'
  return peers.some(({ record }) => record.encryptionStage === 'pending') ? 'ready' : 'on'
}

/** One member that encrypts outweighs all others, even if it is down, so that no member can downgrade its cluster. */
function stageOfNewNode({ members, isAwaiting }: StageInputs): EncryptionStage {
  const own = members.find(({ self }) => self)!.record
  const peers = members.filter(({ self, status }) => !self && status !== 'left')
  if (peers.some(({ record }) => requiresEncryption(record) && record.encryptionStage !== 'new')) return 'on'
  // An incarnation number begins as the start time. An older version that has started later joins this node's cluster.
  const isCleartext = ({ record }: Member): boolean =>
    isBeforeSwitch(record.encryptionStage) || (isOlderVersion(record) && record.incarnation <= own.incarnation)
  if (peers.some(isCleartext)) return 'pending'
  return isAwaiting && peers.length === 0 ? 'new' : 'on'
}

/** Only a node that would encrypt by default is recognized, because the others may omit the stage. */
function isOlderVersion({ encryptionStage, encryption, own, floatingIps }: MemberRecord): boolean {
  return encryptionStage === undefined && (encryption ?? own ?? floatingIps) !== undefined
}

function awaitedPeers({ members, nowMs }: StageInputs): Member[] {
  return withoutReplaced(members).filter(
    ({ self, status, statusSinceMs }) => !self && (status !== 'left' || nowMs - statusSinceMs < LEFT_RETURNS_MS),
  )
}

/** Describes what keeps this node from switching, with the remedies. @param port this node's WireGuard port */
export function switchObstacles(inputs: StageInputs, port: number): string[] {
  const { handshakes } = inputs
  const obstacleOf = (peer: Member): keyof typeof texts | 'none' => {
    const { id, encryptionStage, encryption, wireguardOffer } = peer.record
    if (!present(peer)) return 'down'
    if (isOlderVersion(peer.record)) return 'older'
    if (encryptionStage === undefined || encryptionStage === 'off') return 'off'
    if ((encryption ?? wireguardOffer) === undefined) return 'device'
    if (handshakes === undefined) return 'none'
    if (!handshakes.has(id)) return 'handshake'
    return encryptionStage === 'pending' ? 'pending' : 'none'
  }
  const texts = {
    older: (names: string) => `upgrade ${names}`,
    off: (names: string) => `enable encryption on ${names}, or set encryption: none on this node`,
    device: (names: string) => `WireGuard does not run on ${names}: run dpr doctor there`,
    handshake: (names: string) => `no WireGuard handshake with ${names}: open UDP port ${port} between the nodes`,
    down: (names: string) => `start ${names}, or run dpr peers forget`,
    pending: (names: string) => `WireGuard does not reach all nodes from ${names}`,
  }
  const peers = awaitedPeers(inputs)
  const byObstacle = Map.groupBy(peers, obstacleOf)
  // Peers are also pending for the reasons that this node sees.
  if (byObstacle.keys().some((obstacle) => obstacle !== 'pending' && obstacle !== 'none')) byObstacle.delete('pending')
  return [
    ...(handshakes === undefined ? ['WireGuard does not run on this node: run dpr doctor'] : []),
    ...[...byObstacle].flatMap(([obstacle, some]) =>
      obstacle === 'none' ? [] : texts[obstacle](someOf(some.map(({ record }) => record.name))),
    ),
  ]
}
