/**
 * `dpr bench peers`: compares DPR with common load balancers, using the same hosts, servers and clients. It first
 * measures performance in interleaved runs, then the effect of failures on connections.
 */
import { measureDeaths } from './failures.ts'
import { type Ground, openGround } from './labs.ts'
import { estimatedSeconds, FULL, LAB_SECONDS, QUICK } from './plan.ts'
import { peersReport } from './report.ts'
import { measureSpeed } from './speed.ts'
import { scoped } from '../context.ts'
import type { Report } from '../report.ts'
import type { BenchContext } from '../run-bench.ts'
import { isInstalled, run } from '../../command.ts'
import { NGINX_SERVER } from '../../server/nginx.ts'
import type { DatapathName } from '../../spec.ts'

export async function runPeers(datapaths: readonly DatapathName[], context: BenchContext): Promise<Report> {
  const { progress } = context
  const plan = context.quick ? QUICK : FULL
  const grounds: Ground[] = ['balancers', ...datapaths]
  progress.begin(estimatedSeconds(plan, datapaths.length))
  progress.say('creating the labs')
  const speed = await scoped(context, async (scope) => {
    const labs = []
    for (const ground of grounds) labs.push(await openGround(scope, ground, NGINX_SERVER))
    progress.advance(LAB_SECONDS * labs.length)
    return measureSpeed(scope, plan, labs)
  })
  const deaths = await measureDeaths(context, plan, grounds)
  return peersReport({ plan, speed, deaths, versions: await versionsOfPeers() })
}

const VERSION_COMMANDS: Readonly<Record<string, readonly string[]>> = {
  HAProxy: ['haproxy', '-v'],
  nginx: ['nginx', '-v'],
  nftables: ['nft', '--version'],
  ipvsadm: ['ipvsadm', '--version'],
  wrk: ['wrk', '-v'],
}

/** Returns the versions of those programs that are installed. */
export async function versionsOfPeers(names = Object.keys(VERSION_COMMANDS)): Promise<Record<string, string>> {
  const versions: Record<string, string> = {}
  for (const name of names.filter((one) => isInstalled(VERSION_COMMANDS[one]![0]!))) {
    const { stdout, stderr } = await run(VERSION_COMMANDS[name]!)
    const version = versionIn(stdout + stderr)
    if (version !== undefined) versions[name] = version
  }
  return versions
}

/** The first word that begins like a version: `2.6.12-1+deb12u4`. */
export function versionIn(words: string): string | undefined {
  return /\bv?(\d+\.\d+[\w.+~-]*)/.exec(words)?.[1]
}
