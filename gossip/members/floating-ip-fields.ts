/** Validates and copies the field `floatingIps` of a member record. */
import { isCanonicalIpv6 } from '../../system/ip/ip-text.ts'
import { escapeToken, isArrayOf, isInteger, isIpv4, isPeerId, isRecord, isText, isVersion } from '../checks.ts'
import { FLOATING_IPS_MAX, SERVER_ID_MAX, type FloatingIpRecord, type FloatingIpsRecord } from '../types.ts'

/** The optional fields that are present only if they are true. */
const FLAGS = ['isCutOff', 'expectsPackets', 'hasStrayPackets'] as const

export function isFloatingIps(value: unknown): value is FloatingIpsRecord {
  if (!isRecord(value)) return false
  const { server = '', addresses } = value
  return isText(server, SERVER_ID_MAX) && isArrayOf(addresses, FLOATING_IPS_MAX, isFloatingIp)
}

function isFloatingIp(value: unknown): value is FloatingIpRecord {
  if (!isRecord(value)) return false
  const { address, epoch, isReady, isAssigned, sighting, lastMoveMs = 0 } = value
  return (
    (isIpv4(address) || isCanonicalIpv6(address)) &&
    isVersion(epoch) &&
    typeof isReady === 'boolean' &&
    typeof isAssigned === 'boolean' &&
    FLAGS.every((flag) => value[flag] === undefined || typeof value[flag] === 'boolean') &&
    (sighting === undefined || isSighting(sighting)) &&
    isInteger(lastMoveMs, 0, Number.MAX_SAFE_INTEGER)
  )
}

function isSighting(value: unknown): boolean {
  if (!isRecord(value)) return false
  const { receiver, sequence, isProven } = value
  return (receiver === undefined || isPeerId(receiver)) && isVersion(sequence) && typeof isProven === 'boolean'
}

/** Returns a frozen copy with only the known fields. */
export function freezeFloatingIps({ server, addresses }: FloatingIpsRecord): FloatingIpsRecord {
  const copies = addresses.map(({ address, epoch, isReady, isAssigned, sighting, lastMoveMs, ...rest }) =>
    Object.freeze({
      address,
      epoch,
      isReady,
      isAssigned,
      ...Object.fromEntries(FLAGS.filter((flag) => rest[flag] === true).map((flag) => [flag, true])),
      ...(sighting !== undefined && {
        sighting: Object.freeze({
          ...(sighting.receiver !== undefined && { receiver: sighting.receiver }),
          sequence: sighting.sequence,
          isProven: sighting.isProven,
        }),
      }),
      ...(lastMoveMs !== undefined && { lastMoveMs }),
    }),
  )
  return Object.freeze({
    ...(server !== undefined && { server: escapeToken(server) }),
    addresses: Object.freeze(copies),
  })
}
