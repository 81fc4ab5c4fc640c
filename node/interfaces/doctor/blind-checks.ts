/** Finds `web` checks that probably do not reach the application, for `dpr doctor` and `dpr join`. Pure. */
import { someOf } from '../../base/format.ts'
import type { CheckJson } from '../../base/schema/control-api.ts'
import { ok, type CheckResult } from './check.ts'

/** Only a suggestion, because an application may itself answer 404. */
export function evaluateNormalResponses(
  checks: readonly Pick<CheckJson, 'service' | 'answer' | 'normal'>[],
): CheckResult[] {
  const learned = Map.groupBy(
    checks.filter(({ normal }) => normal !== undefined),
    ({ service }) => service,
  )
  const blind = [...learned].flatMap(([service, all]) =>
    all.every(({ answer, normal }) => isNotFound(answer) && isNotFound(normal)) ? service : [],
  )
  if (blind.length === 0) return []
  const found =
    `the check of ${someOf(blind)} takes status 404 as normal, ` +
    'so it cannot notice a stopped application behind a proxy such as Traefik'
  return [
    {
      ...ok(found),
      remedy: "check that the application runs, and set the check's host and path to one of its pages on every node",
    },
  ]
}

function isNotFound(text: string | undefined): boolean {
  return text?.startsWith('status 404') === true
}
