/** Errors of the DNS and floating IP providers that have an HTTP API. Their texts never contain credentials. */
import { NodeError, errnoOf } from '../../base/errors.ts'
import { escapeInvisible } from '../../base/text.ts'

/** Maximum length of a provider's error text in a warning. */
const DETAIL_CHARACTERS_MAX = 200

/** E_NAMES_SERVER for DNS providers, E_PROVIDER_API for floating IP providers. */
export type ApiErrorCode = 'E_NAMES_SERVER' | 'E_PROVIDER_API'

export class RateLimited extends NodeError {
  /** Time for which no further request may be sent. */
  readonly retryAfterMs: number

  constructor(provider: string, retryAfterMs: number, code: ApiErrorCode = 'E_PROVIDER_API') {
    super(code, `${provider} is rate limiting requests`, {
      remedy: 'DPR retries when the limit allows; check which other programs use the account',
    })
    this.retryAfterMs = retryAfterMs
  }
}

/** Another operation on a floating IP or its server is in progress. A retry is likely to succeed within seconds. */
export class AddressLocked extends NodeError {
  constructor(provider: string, address: string) {
    super('E_PROVIDER_API', `${provider} has locked ${address} or the server, because another operation is running`, {
      remedy: "DPR keeps retrying; if the lock stays, look for a running operation in the provider's console",
    })
  }
}

/** Prepares a provider's error text for a warning. An error text may quote the request, with its credentials and query. */
export function errorDetail(text: string, secrets: readonly (string | undefined)[]): string {
  const redacted = secrets.reduce<string>((rest, secret) => (secret ? rest.replaceAll(secret, '…') : rest), text)
  return escapeInvisible(redacted.replaceAll(/\?\S+/gu, '?…').replaceAll(/\s+/gu, ' ').slice(0, DETAIL_CHARACTERS_MAX))
}

export function serverFailure(provider: string, status: number, code: ApiErrorCode = 'E_PROVIDER_API'): NodeError {
  return new NodeError(code, `${provider} failed with HTTP status ${status}`, {
    remedy: "DPR keeps retrying; check the provider's status page",
  })
}

/** Converts a network error or timeout. Only the error code is used, because the error may reference the request. */
export function unreachable(provider: string, error: unknown, code: ApiErrorCode = 'E_PROVIDER_API'): NodeError {
  let errno: string | undefined
  for (let cause = error; cause instanceof Error; cause = cause.cause) errno = errnoOf(cause) ?? errno
  return new NodeError(code, `${provider} cannot be reached (${errno ?? 'no valid response in time'})`, {
    remedy: 'check that this host can resolve names and open HTTPS connections',
  })
}
