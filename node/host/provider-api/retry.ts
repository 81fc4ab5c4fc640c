/** When to repeat a failed request to a provider. DPR retries, so the providers' libraries do not. */
import { doubledMs } from '../../../system/backoff.ts'
import { RateLimited } from './errors.ts'

const FIRST_PAUSE_MS = 1_000
/** The longest rate limit window of any provider. A longer demand is taken for an error. */
const RETRY_AFTER_MS_MAX = 3_600_000

/** Returns the exponential back-off after one or more consecutive failures: 1 s, 2 s, 4 s, and so on up to `maxMs`. */
export function backOffMs(failures: number, maxMs: number): number {
  return doubledMs([FIRST_PAUSE_MS, maxMs], failures - 1)
}

/** Returns the time for which the provider has demanded a pause in all requests; 0 if it has not. */
export function demandedPauseMs(error: unknown): number {
  return error instanceof RateLimited ? Math.min(error.retryAfterMs, RETRY_AFTER_MS_MAX) : 0
}
