/** Describes the working services that a change would leave without a node. Pure. */
import { ERROR_CODES } from '../../node/base/error-codes.ts'
import { NodeError } from '../../node/base/errors.ts'
import type { Outage } from '../../node/base/schema/config-api.ts'

const LINES_MAX = 20

export function outageText({ service, why }: Outage): string {
  return `${service} would lose all its nodes: ${why}`
}

export function outageError(outages: readonly Outage[]): NodeError {
  const { remedy } = ERROR_CODES.E_SERVICE_OUTAGE
  const problems = outages.slice(0, LINES_MAX).map((outage) => ({ message: outageText(outage), remedy }))
  return new NodeError('E_SERVICE_OUTAGE', problems[0]!.message, { problems })
}
