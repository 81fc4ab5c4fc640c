/** Formats the warning and event texts for ejections. Does no I/O. */
import type { EjectionJson, EjectionStage } from '../../../base/schema/control-api.ts'

type Subject = Pick<EjectionJson, 'node' | 'service' | 'family'>

const STAGES: Readonly<Record<EjectionStage, (node: string) => string>> = {
  'not-delivered': (node) =>
    `not delivered: the packets do not reach DPR on ${node}. Check the network and packet filters between the nodes`,
  'no-reply': (node) =>
    `no reply sent: the packets reach ${node}, but its server does not answer. Check the firewall and the ` +
    `server on ${node}`,
  'reply-lost': (node) =>
    `reply lost: ${node} answers, but the clients do not receive it. Check the routes and egress filters of ${node}`,
  refused: (node) => `refused: ${node} answers with a RST or ICMP error. Check the firewall and the server on ${node}`,
  unknown: (node) => `last seen: unknown. Run dpr doctor on ${node}`,
}

const REASONS = {
  recovered: 'its connections succeed again',
  expired: 'no recent connection has failed, so it is eligible again',
  restarted: 'it has restarted or rejoined, so it is eligible again',
  removed: 'it sends no gossip or has left the cluster',
} as const

function subjectText({ service, family }: Subject): string {
  return `${service} (${family === 'ipv6' ? 'IPv6' : 'IPv4'})`
}

export function ejectedText(ejection: Subject & Pick<EjectionJson, 'stage'>): string {
  const { node, stage } = ejection
  return (
    `${node} is ejected for ${subjectText(ejection)}: its new connections fail, so other nodes serve them ` +
    `until a retry succeeds; ${STAGES[stage](node)}`
  )
}

export function restoredText(subject: Subject, reason: keyof typeof REASONS): string {
  return `${subject.node} is no longer ejected for ${subjectText(subject)}: ${REASONS[reason]}`
}
