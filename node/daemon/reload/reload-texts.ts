/** Describes the result of a reload for the log, the event log and the supervisor's status line. */
import { SERVICES_NOT_IN_FORCE } from '../../base/constants.ts'
import type { ReloadJson } from '../../base/schema/control-api.ts'

export function reloadedTexts(result: ReloadJson): { message: string; why: string } {
  const { changed, needRestart } = result
  const message =
    needRestart.length === 0 ? 'configuration reloaded' : 'configuration reloaded, but some keys need a restart'
  const whole = changed.length === 0 ? message : `${message}: ${changed.join(', ')}`
  return { message, why: withNotInForce(partialText(result) ?? whole, result) }
}

export function withNotInForce(text: string | undefined, { notInForce }: ReloadJson): string {
  return [text ?? [], notInForce ? SERVICES_NOT_IN_FORCE : []].flat().join('; ')
}

export function partialText({ changed, needRestart }: ReloadJson): string | undefined {
  if (needRestart.length === 0) return undefined
  const applied = changed.length === 0 ? '' : ` (applied: ${changed.join(', ')})`
  return `configuration only partly reloaded${applied}; restart the daemon to apply ${needRestart.join(', ')}`
}
