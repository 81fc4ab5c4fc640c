/**
 * Runs every compared setup on real hosts, and checks with the servers' counters that connections reach every server.
 */
import { describe, expect, test } from 'vitest'
import { type Ground, setupsOf, withLabs } from '../../../../lab/bench/peers/labs.ts'
import { runFast } from '../../../../lab/bench/peers/speed.ts'
import type { BenchContext } from '../../../../lab/bench/run-bench.ts'
import { NGINX_SERVER } from '../../../../lab/server/nginx.ts'
import { uniqueName } from '../../labs.ts'

const signal = new AbortController().signal
const silent = { begin: () => undefined, say: () => undefined, advance: () => undefined }
const context: BenchContext = { seed: 1, quick: true, signal, lab: uniqueName(), progress: silent }

/** Problems of each set-up by its name: what speaks against it, why it cannot run on this machine, or nothing. */
async function look(ground: Ground): Promise<Record<string, string[]>> {
  return withLabs(context, [ground], NGINX_SERVER, async (labs) => {
    const found: Record<string, string[]> = {}
    for (const setup of labs.flatMap(setupsOf)) {
      const missing = await setup.missing()
      if (missing !== undefined) {
        found[setup.name] = [missing]
        continue
      }
      await setup.start(signal)
      found[setup.name] = [...(await runFast(setup, true, 1, signal)).problems]
      await setup.stop()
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
