/** Adds the conditions of a running daemon to `dpr doctor`. They are at most warnings, so they never fail the command. */
import type { ConditionJson } from '../../base/conditions/condition.ts'
import { conditionType } from '../../base/conditions/table.ts'
import { NodeError } from '../../base/errors.ts'
import type { StatusJson } from '../../base/schema/control-api.ts'
import { escapeInvisible } from '../../base/text.ts'
import { CONTROL_SOCKET, controlStatus } from '../api/control-client.ts'
import { notes } from '../display/problems.ts'
import { ok, resultsOfError, type CheckResult } from './check.ts'

export async function checkConditions(runtimeDirectory: string): Promise<CheckResult[]> {
  try {
    const status = await controlStatus<StatusJson>(`${runtimeDirectory}/${CONTROL_SOCKET}`, '/v1/status')
    return evaluateConditions(status.conditions)
  } catch (error) {
    if (!(error instanceof NodeError)) throw error
    return error.code === 'E_SOCKET_UNREACHABLE' ? [] : resultsOfError(error, 'warning')
  }
}

/** The texts may quote a peer, so they are escaped. */
export function evaluateConditions(conditions: readonly ConditionJson[]): CheckResult[] {
  const warnings = conditions
    .filter(
      ({ code, severity, explainedBy }) => severity !== 'info' && !explainedBy && !conditionType(code)?.hasDoctorCheck,
    )
    .map(({ code, text, remedy }): CheckResult => ({
      status: 'warning',
      found: escapeInvisible(`${code}: ${text}`),
      ...(remedy !== '' && { remedy: escapeInvisible(remedy.replaceAll('`', '')) }),
    }))
  return [...warnings, ...notes(conditions).map((text) => ok(escapeInvisible(text)))]
}
