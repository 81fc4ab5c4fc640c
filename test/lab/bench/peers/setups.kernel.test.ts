/**
 * Runs every compared setup on real hosts, and checks with the servers' counters that connections reach every server.
 */
import { describe, expect, test } from 'vitest'
import { scoped } from '../../../../lab/bench/context.ts'
import { type Ground, openGround, setupsOf } from '../../../../lab/bench/peers/labs.ts'
import { runFast } from '../../../../lab/bench/peers/speed.ts'
import { NGINX_SERVER } from '../../../../lab/server/nginx.ts'
import { uniqueName } from '../../labs.ts'

const signal = new AbortController().signal
const silent = { begin: () => undefined, say: () => undefined, advance: () => undefined }
const context = { seed: 1, quick: true, signal, lab: uniqueName(), progress: silent }

/** Returns the problems of each setup, or the reason why it cannot run on this machine. */
function look(ground: Ground): Promise<Record<string, string[]>> {
  return scoped(context, async (labScope) => {
    const found: Record<string, string[]> = {}
    for (const setup of setupsOf(await openGround(labScope, ground, NGINX_SERVER))) {
      const missing = await setup.missing?.()
      found[setup.name] = await scoped(context, async (scope) => {
        if (missing !== undefined) return [missing]
        await setup.start?.(scope)
        return (await runFast(setup, true, 1, signal)).problems
      })
    }
    return found
  })
}

describe('connections reach every server', () => {
  test('directly and through each balancer', async () => {
    const { IPVS: ipvs, ...others } = await look('balancers')
    expect(others).toEqual({ direct: [], HAProxy: [], 'nginx stream': [], 'nftables DNAT': [] })
    // IPVS is the only balancer that a kernel may lack.
    expect(ipvs!.filter((words) => !words.startsWith('unavailable: this kernel has no ip_vs'))).toEqual([])
  })

  test('through DPR with both policies', async () => {
    expect(await look('tun')).toEqual({ 'DPR tun, ring': [], 'DPR tun, above-average': [] })
  })
})
