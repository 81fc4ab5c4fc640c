/** `dpr node stop --wait-for-dns`: drains the node, and waits until resolvers no longer return its node IPs. */
import { setTimeout as sleep } from 'node:timers/promises'
import type { DnsJson, StatusJson } from '../node/base/schema/control-api.ts'
import { controlGet } from '../node/interfaces/api/control-client.ts'
import { requestDrain } from './commands/node/drain.ts'
import { NodeError } from '../node/base/errors.ts'
import { duration } from '../node/base/format.ts'

const POLL_MS = 500
/** Time allowed for the change, including its distribution to the provider's name servers. */
const REMOVAL_MS = 180_000
/** TTL that is assumed for a hook, which does not report one. */
const HOOK_TTL_MS = 60_000

export interface DnsWait {
  status: () => Promise<Pick<StatusJson, 'dns' | 'addresses'>>
  drain: () => Promise<unknown>
  sleep: (ms: number) => Promise<unknown>
}

export function dnsWaitOn(socket: string): DnsWait {
  return {
    status: () => controlGet<StatusJson>(socket, '/v1/status'),
    drain: () => requestDrain(socket),
    sleep,
  }
}

/**
 * @param ttlMs overrides the TTL of the records
 * @throws NodeError E_USAGE, E_DRAIN_LAST or E_NAMES_SERVER; the node keeps running
 */
export async function waitForDns(wait: DnsWait, ttlMs: number | undefined, say: (text: string) => void): Promise<void> {
  const { dns: tasks = [], addresses } = await wait.status()
  // The only address of a family stays in the record.
  const hasOther = (address: string) =>
    addresses.some((one) => !one.here && one.address.includes(':') === address.includes(':'))
  const own = addresses.flatMap(({ address, inner, here }) =>
    inner !== undefined && here && hasOther(address) ? [address] : [],
  )
  if (own.length === 0) return say('not waiting for DNS: this node has no node IP that could leave the record')
  if (tasks.length === 0) {
    throw new NodeError('E_USAGE', 'cannot wait for DNS: no node has DNS failover configured', {
      remedy: 'remove the address from DNS yourself, and stop the node without --wait-for-dns',
    })
  }
  await wait.drain()
  say(`waiting for ${own.join(', ')} to leave DNS`)
  const isRemoved = ({ addresses: held, pending }: DnsJson): boolean =>
    held !== null && !pending && !own.some((address) => held.includes(address))
  for (let waitedMs = 0; waitedMs < REMOVAL_MS; waitedMs += POLL_MS) {
    await wait.sleep(POLL_MS)
    const dns = ((await wait.status()).dns ?? []).filter(({ updater }) => updater !== null)
    if (dns.length === 0 || !dns.every(isRemoved)) continue
    const leftMs = ttlMs ?? Math.max(...dns.map(({ ttlSeconds }) => (ttlSeconds ?? 0) * 1_000 || HOOK_TTL_MS))
    say(`removed from DNS; waiting ${duration(leftMs)} for the TTL to pass`)
    await wait.sleep(leftMs)
    return
  }
  throw new NodeError('E_NAMES_SERVER', `${own.join(', ')} is still in DNS; the node is drained but still running`, {
    remedy: 'run dpr status --cluster to see why; then repeat the command, or run dpr node undrain',
  })
}
