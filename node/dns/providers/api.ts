/** Code shared by the providers with an HTTP API. */
import { NodeError, errnoOf } from '../../errors.ts'
import { escapeInvisible } from '../../text.ts'

/** Timeout of one request. The reconciler retries, so the providers' libraries do not. */
export const REQUEST_TIMEOUT_MS = 5_000
/** Maximum length of a provider's error text in a warning. */
const DETAIL_CHARACTERS_MAX = 200

export interface ApiSettings {
  records: readonly string[]
  ttlSeconds: number
  keyFile: string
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

export function zoneNotFound(provider: string, { zone, records }: ApiSettings): NodeError {
  return new NodeError('E_NAMES_SERVER', `${provider} lists no zone ${zone ?? `that contains ${records.join(', ')}`}`, {
    remedy: 'check that the credentials may list the zone and that all records are in it, or set names.zoneId',
  })
}

/** Prepares a provider's error text for a warning. An error text may quote the request, including its credentials. */
export function errorDetail(text: string, secrets: readonly (string | undefined)[]): string {
  const redacted = secrets.reduce<string>((rest, secret) => (secret ? rest.replaceAll(secret, '…') : rest), text)
  return escapeInvisible(redacted.replaceAll(/\s+/gu, ' ').slice(0, DETAIL_CHARACTERS_MAX))
}

export function serverFailure(provider: string, status: number): NodeError {
  return new NodeError('E_NAMES_SERVER', `${provider} failed with HTTP status ${status}`, {
    remedy: "DPR keeps retrying; check the provider's status page",
  })
}

/** Converts a network error or timeout. Only the error code is used, because the error may reference the request. */
export function unreachable(provider: string, error: unknown): NodeError {
  let code: string | undefined
  for (let cause = error; cause instanceof Error; cause = cause.cause) code = errnoOf(cause) ?? code
  return new NodeError('E_NAMES_SERVER', `${provider} cannot be reached (${code ?? 'no valid response in time'})`, {
    remedy: 'check that this host can resolve names and open HTTPS connections',
  })
}
