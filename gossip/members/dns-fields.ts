/** Validates and copies the DNS failover fields of a member record. */
import { isCanonicalIpv6 } from '../../system/ip/ip-text.ts'
import { escapeToken, isArrayOf, isInteger, isIpv4, isPeerId, isRecord, isText } from '../checks.ts'
import {
  HELD_ADDRESSES_MAX,
  WITNESSED_MAX,
  type DnsUpdateTask,
  type MemberRecord,
  type WitnessedAddress,
} from '../types.ts'

const TASKS_MAX = 8
const TASK_CHARACTERS_MAX = 64
const DOMAIN_CHARACTERS_MAX = 253

type DnsFields = Pick<MemberRecord, 'names' | 'witnessed' | 'privateAddress'>

export const DNS_FIELD_CHECKS: Record<keyof DnsFields, (value: unknown) => boolean> = {
  names: (v) => v === undefined || isArrayOf(v, TASKS_MAX, isTask),
  witnessed: (v) => v === undefined || isArrayOf(v, WITNESSED_MAX, isWitnessed),
  privateAddress: (v) => v === undefined || v === 'auto' || v === 'withhold',
}

/** Returns frozen copies with only the known fields. Texts for display are escaped. */
export function freezeDnsFields({ names, witnessed, privateAddress }: DnsFields): DnsFields {
  return {
    ...(names !== undefined && { names: frozen(names.map(freezeTask)) }),
    ...(witnessed !== undefined && {
      witnessed: frozen(witnessed.map(({ id, address, ok }) => frozen({ id, address, ok }))),
    }),
    ...(privateAddress !== undefined && { privateAddress }),
  }
}

function freezeTask({ task, works, provider, record, holds }: DnsUpdateTask): DnsUpdateTask {
  return frozen({
    task,
    works,
    ...(provider !== undefined && { provider: escapeToken(provider) }),
    ...(record !== undefined && { record: escapeToken(record) }),
    ...(holds !== undefined && {
      holds: frozen({
        addresses: frozen([...holds.addresses]),
        count: holds.count,
        ttlSeconds: holds.ttlSeconds,
        pending: holds.pending,
      }),
    }),
  })
}

function frozen<Value>(value: Value): Value {
  return Object.freeze(value)
}

function isTask(value: unknown): value is DnsUpdateTask {
  if (!isRecord(value)) return false
  const { task, works, provider = '', record = '', holds } = value
  return (
    isText(task, TASK_CHARACTERS_MAX) &&
    typeof works === 'boolean' &&
    isText(provider, TASK_CHARACTERS_MAX) &&
    isText(record, DOMAIN_CHARACTERS_MAX) &&
    (holds === undefined || isHeld(holds))
  )
}

function isHeld(value: unknown): boolean {
  return (
    isRecord(value) &&
    isArrayOf(value['addresses'], HELD_ADDRESSES_MAX, isAddress) &&
    isInteger(value['count'], 0, Number.MAX_SAFE_INTEGER) &&
    isInteger(value['ttlSeconds'], 0, 86_400) &&
    typeof value['pending'] === 'boolean'
  )
}

function isWitnessed(value: unknown): value is WitnessedAddress {
  return isRecord(value) && isPeerId(value['id']) && isAddress(value['address']) && typeof value['ok'] === 'boolean'
}

function isAddress(value: unknown): value is string {
  return isIpv4(value) || isCanonicalIpv6(value)
}
