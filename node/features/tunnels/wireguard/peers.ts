/** Selects the members to configure as WireGuard peers, and detects peers without a recent handshake. No I/O. */
import type { PeerState, WireguardPeer } from '../../../../datapath/host/wireguard.ts'
import type { Encryption, Member } from '../../../../gossip/types.ts'
import { endpointOf, endpointText } from '../../../../gossip/endpoint.ts'
import { isPreferred } from '../../../../gossip/preferred.ts'
import { withoutReplaced } from '../../../../gossip/replaced.ts'
import { isBeforeSwitch } from '../../../state/encryption-stage.ts'

/**
 * Maximum expected time between handshakes. An active tunnel has one every two minutes (WireGuard, section 6.1), and
 * path probes keep every tunnel active.
 */
const HANDSHAKE_MS_MAX = 200_000

/** Before the switch, no path probes use the tunnel, so keepalives cause its handshakes. */
const TRIAL_KEEPALIVE_SECONDS = 10

export interface MemberPeer extends WireguardPeer {
  id: string
  /** The member's display name. */
  name: string
  /**
   * Time since which the member has been alive, on this node's monotonic clock, ms. Undefined if it is not alive or
   * accepts no redirected packets.
   */
  aliveSinceMs: number | undefined
  isLiving: boolean
}

/**
 * Returns the members to configure as WireGuard peers, by public key: all members on other hosts that advertise a key
 * and have not left. Dead members are included, because their kernel may still be serving without the daemon.
 * @param origins node IPs by public key, from KeyOrigins
 * @param privateAddresses addresses to use instead of the advertised ones, by peer id
 */
export function peersOf(
  members: readonly Member[],
  origins: ReadonlyMap<string, string> = new Map(),
  privateAddresses: ReadonlyMap<string, string> = new Map(),
): Map<string, MemberPeer> {
  // A member with this node's IP is this host's old identity from before a reinstall.
  const own = members.find(({ self }) => self)?.record
  const byAddress = new Map<string, EncryptingMember>()
  for (const member of withoutReplaced(members).map(withOffer)) {
    const { self, status, record } = member
    if (self || record.gossipAddress === own?.gossipAddress || status === 'left' || !isEncrypting(member)) continue
    const other = byAddress.get(record.gossipAddress)
    if (other === undefined || isPreferred(member, other)) byAddress.set(record.gossipAddress, member)
  }
  // Two members may share a key, for example from a copied state directory, but WireGuard allows one peer per key. Sort
  // the original owner last, so that it wins in the Map.
  const isFirst = ({ record }: EncryptingMember): boolean =>
    origins.get(record.encryption.publicKey) === record.gossipAddress
  const inOrder = [...byAddress].toSorted(([, a], [, b]) => {
    return (isFirst(a) === isFirst(b) ? isPreferred(a, b) : isFirst(a)) ? 1 : -1
  })
  return new Map(
    inOrder.flatMap(([address, { record, status, statusSinceMs }]) => {
      const { publicKey, port } = record.encryption
      const place = own === undefined ? { address, port } : endpointOf({ ...record, gossipPort: port }, own)
      // The member has no address that this node can reach.
      if (place === undefined) return []
      const aliveSinceMs = status === 'alive' && record.accepts.length > 0 ? statusSinceMs : undefined
      const isLiving = status === 'alive' || status === 'suspect'
      const endpoint = endpointText({ port, address: privateAddresses.get(record.id) ?? place.address })
      const isTrial = isBeforeSwitch(own?.encryptionStage) || isBeforeSwitch(record.encryptionStage)
      const { id, name } = record
      const peer = { id, publicKey, address, endpoint, name, aliveSinceMs, isLiving }
      return [[publicKey, { ...peer, ...(isTrial && { keepaliveSeconds: TRIAL_KEEPALIVE_SECONDS }) }]]
    }),
  )
}

type EncryptingMember = Member & { record: { encryption: Encryption } }

/**
 * Pins each public key to the node IP that advertised it first. The pin lasts as long as any member record, even a dead
 * member's, has that key and IP. Without the pin, an attacker could advertise another member's key and receive that
 * member's packets while it restarts.
 */
export class KeyOrigins {
  readonly #addresses = new Map<string, string>()

  /** @returns node IPs by public key */
  note(members: readonly Member[]): ReadonlyMap<string, string> {
    const encrypting = members
      .map(withOffer)
      .filter(isEncrypting)
      .toSorted((a, b) => (isPreferred(a, b) ? -1 : 1))
    const isAdvertised = (key: string, address: string): boolean =>
      encrypting.some(({ record }) => record.encryption.publicKey === key && record.gossipAddress === address)
    for (const [key, address] of this.#addresses) if (!isAdvertised(key, address)) this.#addresses.delete(key)
    for (const { record } of encrypting) {
      const { publicKey } = record.encryption
      if (!this.#addresses.has(publicKey)) this.#addresses.set(publicKey, record.gossipAddress)
    }
    return this.#addresses
  }

  /**
   * Pins the key to the next node IP that advertises it. Called when handshakes with the current one fail, because that
   * member may not have the private key.
   * @returns whether another member advertises the key
   */
  passOver(publicKey: string, members: readonly Member[]): boolean {
    const namedBy = members
      .map(withOffer)
      .filter(isEncrypting)
      .filter(({ record }) => record.encryption.publicKey === publicKey)
    const places = [...new Set(namedBy.map(({ record }) => record.gossipAddress))].sort()
    if (places.length < 2) return false
    const next = places.indexOf(this.#addresses.get(publicKey) ?? '') + 1
    this.#addresses.set(publicKey, places[next % places.length]!)
    return true
  }
}

/** Treats an offered key like one in use. */
function withOffer(member: Member): Member {
  const { encryption, wireguardOffer } = member.record
  if (encryption !== undefined || wireguardOffer === undefined) return member
  return { ...member, record: { ...member.record, encryption: wireguardOffer } }
}

function isEncrypting(member: Member): member is EncryptingMember {
  return member.record.encryption !== undefined
}

/**
 * Detects peers without a recent handshake. The device reports handshake times on the wall clock, which can be stepped
 * or jump after a suspend. So this class counts the consecutive checks in which that time has not changed.
 */
export class Handshakes {
  readonly #checksMax: number
  #last: ReadonlyMap<string, { at: number; looks: number }> = new Map()

  /** @param everyMs interval between checks */
  constructor(everyMs: number) {
    this.#checksMax = Math.ceil(HANDSHAKE_MS_MAX / everyMs)
  }

  /** @returns the public keys of peers whose last handshake is too old or that never had one */
  check(peers: ReadonlyMap<string, PeerState>): ReadonlySet<string> {
    this.#last = new Map(
      Array.from(peers, ([key, { handshakeAt: at }]) => {
        const last = this.#last.get(key)
        return [key, { at, looks: last?.at === at ? last.looks + 1 : 0 }]
      }),
    )
    return new Set(
      [...this.#last].filter(([, { at, looks }]) => at === 0 || looks >= this.#checksMax).map(([key]) => key),
    )
  }
}
