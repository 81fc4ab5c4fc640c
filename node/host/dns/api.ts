/** Code shared by the providers with an HTTP API. */
import { isIP } from 'node:net'
import { NodeError } from '../../base/errors.ts'
import type { CredentialSettings, TokenKind } from '../provider-api/credentials.ts'

/** Timeout of one request. The reconciler retries, so the providers' libraries do not. */
export const REQUEST_TIMEOUT_MS = 5_000

export const CLOUDFLARE_TOKEN: TokenKind = {
  name: 'Cloudflare API token',
  code: 'E_NAMES_KEY',
  remedy: 'save an API token with the permission Zone, DNS, Edit in the file; a global API key is not supported',
}

export interface ApiSettings extends CredentialSettings {
  records: readonly string[]
  ttlSeconds: number
  zone?: string | undefined
  zoneId?: string | undefined
  endpoint?: string | undefined
}

/** Returns the names of the zones that could contain all records, longest first. */
export function zoneCandidates({ zone, records }: ApiSettings): string[] {
  if (zone !== undefined) return [zone]
  const labels = records[0]!.split('.')
  return labels
    .map((_, i) => labels.slice(i).join('.'))
    .filter((name) => name.includes('.') && !name.startsWith('*'))
    .filter((name) => records.every((record) => record === name || record.endsWith(`.${name}`)))
}

/** Whether a record's value fits its type. DPR does not use the values of other types than A and AAAA. */
export function isValidValue(type: string, value: unknown): boolean {
  return (type !== 'A' && type !== 'AAAA') || (typeof value === 'string' && isIP(value) !== 0)
}

export function tooManyRecords(provider: string, name: string): NodeError {
  return new NodeError('E_NAMES_SERVER', `${provider} has too many records for ${name}`, {
    remedy: 'delete the records that are not needed',
  })
}

export function zoneNotFound(provider: string, { zone, records }: ApiSettings): NodeError {
  return new NodeError('E_NAMES_SERVER', `${provider} lists no zone ${zone ?? `that contains ${records.join(', ')}`}`, {
    remedy: 'check that the credentials may list the zone and that all records are in it, or set names.zoneId',
  })
}
