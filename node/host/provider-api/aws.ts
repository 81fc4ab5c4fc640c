/** What the clients of Route 53 and EC2 have in common. This file loads no SDK. */
import type { NodeError } from '../../base/errors.ts'
import type { AwsCredentials } from './credentials.ts'
import { errorDetail, RateLimited, serverFailure, unreachable, type ApiErrorCode } from './errors.ts'

/** Every option, besides credentials, region and endpoint, for which an SDK would ask the environment or the metadata service. */
export const AWS_CLIENT_OPTIONS = {
  defaultsMode: 'legacy',
  useFipsEndpoint: false,
  useDualstackEndpoint: false,
  maxAttempts: 1,
} as const

/** Pause after throttling. The request limits are per second. */
const THROTTLED_MS = 1_500
const THROTTLING = new Set(['Throttling', 'ThrottlingException', 'PriorRequestNotComplete', 'RequestLimitExceeded'])

type AwsError = Error & { $metadata?: { httpStatusCode?: number } }

/** Converts a network error, throttling or a server failure. Returns undefined if AWS has rejected the request itself. */
export function awsFailure(provider: string, error: unknown, code: ApiErrorCode): NodeError | undefined {
  const status = error instanceof Error ? (error as AwsError).$metadata?.httpStatusCode : undefined
  if (status === undefined || status < 400) return unreachable(provider, error, code)
  if (status === 429 || THROTTLING.has((error as Error).name)) return new RateLimited(provider, THROTTLED_MS, code)
  if (status >= 500) return serverFailure(provider, status, code)
  // The SDK copies nested XML elements into these fields.
  const { name, message } = error as Record<string, unknown>
  return typeof name === 'string' && typeof message === 'string' ? undefined : unreachable(provider, undefined, code)
}

export function rejectsCredentials({ name, $metadata }: AwsError): boolean {
  const status = $metadata?.httpStatusCode
  return status === 401 || status === 403 || name.startsWith('ExpiredToken') || name === 'RequestExpired'
}

export function awsDetail(text: string, { accessKeyId, secretAccessKey, sessionToken }: AwsCredentials): string {
  return errorDetail(text, [accessKeyId, secretAccessKey, sessionToken])
}
