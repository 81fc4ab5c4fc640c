/** A lab of two hosts, as set-ups use it: the entry node redirects every new flow, and the backend node serves it. */
import type { ChildProcess } from 'node:child_process'
import { once } from 'node:events'
import { onTestFinished } from 'vitest'
import type { Lab } from '../../../lab/lab.ts'
import { serviceAddressesOf } from '../../../lab/spec.ts'
import { isIpv6Text } from '../../../system/ip/ip-text.ts'
import { sh } from '../hosts.ts'

export const ENTRY = 'h1'
export const BACKEND = 'h2'

/** Addresses that a host's administrator would write into its configuration: its own, or all VIPs. */
export function siteAddresses(lab: Lab, host: string): string[] {
  return lab.spec.network === 'provider' ? serviceAddressesOf(lab.host(host)) : lab.hosts.flatMap(serviceAddressesOf)
}

export function endpoint(address: string, port: number): string {
  return `${isIpv6Text(address) ? `[${address}]` : address}:${port}`
}

/** Changes a node until the end of the current test. */
export async function change(lab: Lab, node: string, apply: string, revert: string): Promise<void> {
  onTestFinished(async () => void (await sh(lab, node, revert)))
  await sh(lab, node, apply)
}

/** Loads nft chains on a node until the end of the current test. */
export function loadChains(lab: Lab, node: string, chains: string): Promise<void> {
  return change(lab, node, `nft -f - <<'RULES'\ntable inet site {\n${chains}\n}\nRULES`, 'nft delete table inet site')
}

/** Starts a process that ends with the lab. Its standard error goes to the test's. */
export function startProcess(lab: Lab, node: string, argv: readonly string[]): ChildProcess {
  return lab.spawn(node, argv, ['ignore', 'ignore', 'inherit'])
}

/** Runs a process until the end of the current test. */
export function runDuringTest(lab: Lab, node: string, argv: readonly string[], signal: NodeJS.Signals): void {
  const child = startProcess(lab, node, argv)
  const ended = once(child, 'exit')
  onTestFinished(async () => {
    child.kill(signal)
    await ended
  })
}
