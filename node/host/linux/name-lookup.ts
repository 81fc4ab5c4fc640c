/** Resolves host names with the system's resolver. */
import { lookup } from 'node:dns/promises'
import { setTimeout as sleep } from 'node:timers/promises'

/** Startup continues after this time, because a slow resolver must not delay a restart. */
const LOOKUP_MS = 2_000

export async function lookupName(name: string): Promise<string[]> {
  const found = lookup(name, { all: true, order: 'ipv4first' }).catch(() => [])
  return (await Promise.race([found, sleep(LOOKUP_MS, [], { ref: false })])).map(({ address }) => address)
}
