import type { PoissonSummary } from '../../../lab/load/poisson.ts'

/** A result of the Poisson load generator: 1,000 requests without a failure, unless changed. */
export function summaryOf(changes: Partial<PoissonSummary>): PoissonSummary {
  const counts = { requests: 1_000, failed: 0, errors: {}, byHost: {} }
  return { type: 'poisson-summary', ...counts, p50Ms: 80, p99Ms: 100, timeoutMs: 5_000, ...changes }
}
