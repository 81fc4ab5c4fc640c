/**
 * Adapter for the status of an older daemon, which has warning texts but no conditions. No other module derives
 * anything from the text of a warning. This module also runs in the browser.
 */
import { firstWord } from '../format.ts'
import { conditionJson, type Condition, type ConditionJson } from './condition.ts'

interface Report {
  conditions?: readonly ConditionJson[] | undefined
  warnings: readonly string[]
  warningsForMs?: readonly number[] | undefined
  datapathReason?: string | null | undefined
  uptimeMs: number
}

interface Reporter {
  name: string
  services?: readonly { service: string }[] | undefined
}

/** Returns the conditions in the status of a node of any version. */
export function reportedConditions(node: Reporter, report: Report): ConditionJson[] {
  const { conditions, warnings, warningsForMs, datapathReason, uptimeMs } = report
  if (conditions !== undefined) return conditions.map((one) => ({ ...one, reportedBy: node.name }))
  const found = warnings.map((text, at) =>
    conditionJson({ ...classify(text, node), text, remedy: '' }, warningsForMs?.[at] ?? null, node.name),
  )
  if (!datapathReason || datapathReason.endsWith('nothing needs to be done')) return found
  const text = `using the slower TUN datapath: ${datapathReason}`
  return [...found, conditionJson({ code: 'tun-fallback', text }, uptimeMs, node.name)]
}

function classify(text: string, { services = [] }: Reporter): Omit<Condition, 'text'> {
  const word = firstWord(text)
  const part = (pattern: RegExp): string | undefined => pattern.exec(text)?.[1]
  if (/ (?:has|have) (?:version|commit) .*; this node has /u.test(text)) return { code: 'version-differs' }
  if (text.startsWith('draining since ')) return { code: 'drain-active' }
  if (text.startsWith(`${word} is ejected for `)) return { code: 'node-ejected', subject: word }
  if (text.startsWith('this node cannot move floating IPs')) return { code: 'provider-unusable' }
  const address = part(/^floating IP (\S+): /u)
  if (address) return { code: 'floating-ip-failed', subject: address }
  const split = part(/^split brain: .* single-primary service (\S+), /u)
  if (split) return { code: 'split-brain', subject: split }
  const unserved = part(/^no node runs (\S+)/u)
  if (unserved) return { code: 'service-without-nodes', related: { service: [unserved] } }
  const peers = part(/^packets do not reach (.+?) (?:from|and) /u)
  if (peers) return { code: 'path-down', related: { node: peers.split(', ') } }
  if (!services.some(({ service }) => service === word)) return { code: 'older-node-warning' }
  const reason = part(/ on this node because (.+?)\.(?: |$)/u)
  return { code: 'server-refusing', related: { service: [word] }, ...(reason && { reason }) }
}
