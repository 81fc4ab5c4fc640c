import type { PoissonSummary } from '../../../lab/load/poisson.ts'

/** Test fixture: a Poisson load generator summary, by default with 1,000 requests and no failures. */
export function summaryOf(changes: Partial<PoissonSummary>): PoissonSummary {
  const counts = { requests: 1_000, failed: 0, errors: {}, byHost: {} }
  return { type: 'poisson-summary', ...counts, p50Ms: 80, p99Ms: 100, timeoutMs: 5_000, ...changes }
}
