/**
 * Describes who announces a VIP and flags unexpected states, for every view that lists addresses. This module does no
 * I/O and also runs in the browser.
 */
import type { AddressJson, FloatingIpJson } from '../../base/schema/control-api.ts'
import { UNKNOWN } from '../../base/conditions/table.ts'
import { duration, someOf, type Severity } from '../../base/format.ts'

export interface Announcing {
  /**
   * Examples: `h2`, `h2, preferred owner h1`, `no owner`, `h1 only, daemon down`, `anycast by all 4`, `anycast by 3 of
   * 4, missing h3`
   */
  text: string
  /** Names of the nodes that announce the VIP. */
  by: readonly string[]
  /** The unexpected state and its severity, if any: `preferred owner h1`, `no owner`, `missing h3`. */
  wrong?: { text: string; tone: Severity }
}

export function announcing(address: AddressJson): Announcing {
  const { announcer: vipOwner, anycast, homes, inner, floatingIp } = address
  if (address.unknown && floatingIp?.observed !== true) {
    const text =
      inner === undefined ? `${address.answers ? 'answers, ' : ''}owner ${UNKNOWN}` : `${someOf(homes)}, ${UNKNOWN}`
    return { text, by: inner === undefined ? [] : homes, wrong: { text, tone: 'warning' } }
  }
  if (floatingIp !== undefined) return receiving(vipOwner, floatingIp)
  const by = anycast ?? (vipOwner === null ? [] : [vipOwner])
  // In node-IP mode, an address without an owner is only a warning, because clients still reach the host while its
  // daemon is down.
  if (by.length === 0 && inner !== undefined) {
    const text = `${someOf(homes)}, not load balanced`
    return { text, by: homes, wrong: { text, tone: 'warning' } }
  }
  if (by.length === 0) return { text: 'no owner', by, wrong: { text: 'no owner', tone: 'bad' } }
  const missing = anycast === undefined ? [] : homes.filter((name) => !by.includes(name))
  const isAway = anycast === undefined && !homes.includes(by[0]!)
  const who =
    anycast === undefined ? by[0]! : `anycast by ${missing.length === 0 ? 'all' : `${by.length} of`} ${homes.length}`
  if (!isAway && missing.length === 0) return { text: who, by }
  const wrong = isAway ? `preferred owner ${someOf(homes) || 'unknown'}` : `missing ${someOf(missing)}`
  return { text: `${who}, ${wrong}`, by, wrong: { text: wrong, tone: 'warning' } }
}

/** Examples: `h2`, `h2, moving from h1`, `no owner, received by h1` */
function receiving(owner: string | null, { receiver }: FloatingIpJson): Announcing {
  if (owner !== null && owner === receiver) return { text: owner, by: [owner] }
  const moving = receiver === null ? 'not received yet' : `moving from ${receiver}`
  const text = owner !== null ? moving : receiver === null ? 'no owner' : `no owner, received by ${receiver}`
  const wrong = { text, tone: receiver === null ? ('bad' as const) : ('warning' as const) }
  return owner === null ? { text, by: [], wrong } : { text: `${owner}, ${text}`, by: [owner], wrong }
}

/** Describes a floating IP's receiver and last move: `received by h2, last move took 6.1 s` */
export function receiverText({ provider, receiver, observed, lastMoveMs }: FloatingIpJson): string {
  const who =
    receiver === null ? 'received by no node' : `received by ${receiver}${observed ? '' : ` according to ${provider}`}`
  return lastMoveMs === null ? who : `${who}, last move took ${duration(lastMoveMs)}`
}

/** Formats a VIP's status line: `h2, preferred owner h1, epoch 4, for 12.0 s (reason)` */
export function announcingText(address: AddressJson): string {
  const { anycast, announcer: vipOwner, epoch, forMs, why, floatingIp } = address
  const claim = anycast === undefined && vipOwner !== null ? `, epoch ${epoch}` : ''
  const received = floatingIp === undefined ? '' : `; ${receiverText(floatingIp)}`
  return `${announcing(address).text}${claim}, for ${duration(forMs)}${why === '' ? '' : ` (${why})`}${received}`
}
