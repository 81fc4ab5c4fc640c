/**
 * One probe of a peer's host. A timeout is evidence that the host is down only if a witness on the same path answers.
 *
 *   same L2 segment ──▶ ARP for the peer's address, and the link's witnesses at the same time. A host with several
 *                       interfaces is also probed by ICMP and TCP.
 *   other segment ────▶ ICMP and TCP to the node IP. Witnesses: live peers on the target's segments with a recent load
 *                       report, because the whole segment may be unreachable while the host is up. If the target
 *                       is alone on its segments, any live peer is a witness.
 *   node-IP mode ─────▶ ICMP and TCP. Any live peer is a witness, since equal segment names may be different networks.
 *
 * A node that has lost all its peers has only a local router as witness.
 */
import type { Attachment, Member } from '../../../gossip/types.ts'
import { NO_MAC } from '../../../system/ip/bytes.ts'
import { memberAddress } from '../../base/config/placeholder.ts'
import { relaysReplies, type PathConfig } from '../../state/path-choice.ts'
import type { HostFinding } from './hosts.ts'
import type { Link, Links } from './links.ts'
import type { Prober } from './prober.ts'

/** Maximum age of a peer's load report that still proves that the peer can reach this node. */
const WITNESS_REPORT_MS = 2_000
/** The host probes of one control loop round share their witness. */
const SAME_ROUND_MS = 10
/**
 * Time after a peer's death in which any ARP packet from its host counts as a probe reply. A host that receives nothing
 * keeps sending requests, so its clients would otherwise never be reset. The default `resetAfterMs` makes the wait 30 s.
 */
const ANY_ARP_MS = 25_000

export interface HostProbeInput {
  members: readonly Member[]
  claimLinks: readonly Link[]
  config: Pick<PathConfig, 'publishNodeAddress' | 'floatingIps'>
  /** Replaces the gossip port in a routed probe. */
  servicePort: number | undefined
  nowMs: number
}

/** Never rejects. */
export async function probeHost(
  { record, statusSinceMs }: Member,
  { members, claimLinks, config, servicePort, nowMs }: HostProbeInput,
  prober: Pick<Prober, 'host'>,
  links: Pick<Links, 'ask' | 'connectedMs'>,
): Promise<{ finding: HostFinding; isOnLink: boolean }> {
  const attachments = relaysReplies(config, record) ? [] : record.attachments
  const [arp] = claimLinks.flatMap((link) => {
    const there = attachments.find(({ segment }) => segment === link.segment)
    return link.up && link.mac !== NO_MAC && there && there.mac !== NO_MAC ? { link, target: there.address } : []
  })
  const others = members.filter(({ self, status, record: { id } }) => !self && status !== 'left' && id !== record.id)
  const scope = arp !== undefined ? 'any' : others.every(({ status }) => status === 'dead') ? 'routers' : undefined
  if (scope !== undefined) links.ask(scope, SAME_ROUND_MS, arp?.link.segment)
  const port = (arp === undefined ? servicePort : undefined) ?? record.gossipPort
  const pinged = arp === undefined || attachments.length > 1 ? { address: memberAddress(record), port } : undefined
  const { onLink, routed } = await prober.host(arp, pinged, nowMs - statusSinceMs < ANY_ARP_MS ? 'is-up' : 'two-way')
  const isWitnessed = scope !== undefined && links.connectedMs(scope, arp?.link.segment) >= nowMs - SAME_ROUND_MS
  const findingOf = (): HostFinding => {
    if (routed === 'refuses') return 'refuses'
    if (onLink === 'answers' || routed === 'answers') return 'answers'
    if ((onLink ?? routed) !== 'silent') return 'unknown'
    if (arp === undefined ? isVouched(attachments, others) : isWitnessed) return 'silent'
    return isWitnessed ? 'unvouched' : 'unknown'
  }
  return { finding: findingOf(), isOnLink: arp !== undefined }
}

/** Whether the load reports of other peers show that a reply from these segments could reach this node. */
function isVouched(attachments: readonly Attachment[], others: readonly Member[]): boolean {
  const beside = others.filter(({ record }) =>
    record.attachments.some(({ segment }) => attachments.some((own) => own.segment === segment)),
  )
  const witnesses = beside.length > 0 ? beside : others
  return witnesses.some(({ status, report }) => status === 'alive' && report.ageMs <= WITNESS_REPORT_MS)
}
