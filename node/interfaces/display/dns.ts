/** Describes DNS failover for `dpr status`, `dpr doctor` and the console. Does no I/O and also runs in the browser. */
import type { AddressJson, DnsJson } from '../../base/schema/control-api.ts'
import { someOf, type Severity } from '../../base/format.ts'

export const NO_DNS_FAILOVER = 'no DNS failover is configured, so clients keep trying the address of a failed node'
export const NO_DNS_FAILOVER_REMEDY = 'add the names section to the configuration; see docs/dns-failover.md'

const PROVIDERS: Readonly<Record<string, string>> = {
  rfc2136: 'RFC 2136',
  cloudflare: 'Cloudflare',
  route53: 'Route 53',
}
const LISTED_MAX = 16

export interface DnsFact {
  /** The record's name, or the kind of update. */
  subject: string
  text: string
  tone: Severity
}

/** Returns one fact per DNS update task, or a warning if a cluster in node-IP mode has none. */
export function dnsFacts({
  dns,
  addresses,
}: {
  dns?: readonly DnsJson[]
  addresses: readonly AddressJson[]
}): DnsFact[] {
  if (dns?.length === 0 && addresses.some(({ inner }) => inner !== undefined)) {
    return [{ subject: 'failover', text: `${NO_DNS_FAILOVER}; ${NO_DNS_FAILOVER_REMEDY}`, tone: 'warning' }]
  }
  return (dns ?? []).map(factOf)
}

function factOf({ provider, record, updater, works, addresses, count, ttlSeconds, pending }: DnsJson): DnsFact {
  const isHook = provider === 'hook'
  const subject = record ?? (isHook ? 'hook' : 'record')
  if (updater === null) return { subject, text: 'no reachable node can update the record', tone: 'bad' }
  let content = 'content not known'
  if (addresses !== null) {
    const listed = count === addresses.length ? someOf(addresses, LISTED_MAX) || 'no address' : `${count} addresses`
    content = `${isHook ? 'last set to' : 'holds'} ${listed}`
  }
  const details = [ttlSeconds !== null && `TTL ${ttlSeconds} s`, pending && 'change pending'].filter(Boolean)
  const how = isHook ? '' : ` through ${PROVIDERS[provider] ?? provider}`
  const who = works ? `updated by ${updater}${how}` : `updates by ${updater}${how} are failing`
  const text = `${content}${details.length > 0 ? ` (${details.join(', ')})` : ''}; ${who}`
  return { subject, text, tone: works ? 'good' : 'bad' }
}
