/**
 * `dpr bench peers`: compares DPR with common load balancers, using the same hosts, servers and clients. It first
 * measures performance in interleaved runs, then the effect of failures on connections.
 */
import { measureDeaths } from './failures.ts'
import { type Ground, withLabs } from './labs.ts'
import { estimatedSeconds, FULL, LAB_SECONDS, QUICK } from './plan.ts'
import { peersReport } from './report.ts'
import { measureSpeed } from './speed.ts'
import type { Report } from '../report.ts'
import type { BenchContext } from '../run-bench.ts'
import { isInstalled, run } from '../../command.ts'
import { NGINX_SERVER } from '../../server/nginx.ts'
import type { DatapathName } from '../../spec.ts'

interface PeersOptions {
  /** Engines of DPR that take part. */
  readonly datapaths: readonly DatapathName[]
}

export async function runPeers({ datapaths }: PeersOptions, context: BenchContext): Promise<Report> {
  const { progress } = context
  const plan = context.quick ? QUICK : FULL
  const grounds: Ground[] = ['balancers', ...datapaths]
  progress.begin(estimatedSeconds(plan, datapaths.length))
  progress.say('creating the labs')
  const speed = await withLabs(context, grounds, NGINX_SERVER, async (labs) => {
    progress.advance(LAB_SECONDS * labs.length)
    return measureSpeed(context, plan, labs)
  })
  const deaths = await measureDeaths(context, plan, grounds)
  return peersReport({ plan, speed, deaths, versions: await versionsOfPeers() })
}

const ASKED: Readonly<Record<string, readonly string[]>> = {
  HAProxy: ['haproxy', '-v'],
  nginx: ['nginx', '-v'],
  nftables: ['nft', '--version'],
  ipvsadm: ['ipvsadm', '--version'],
  wrk: ['wrk', '-v'],
}

/** Versions of the others who took part, as they say it themselves. */
async function versionsOfPeers(): Promise<Record<string, string>> {
  const versions = await Promise.all(
    Object.entries(ASKED).map(async ([name, argv]) => {
      if (!isInstalled(argv[0]!)) return []
      const { stdout, stderr } = await run(argv)
      const version = versionIn(`${stdout}${stderr}`)
      return version === undefined ? [] : [[name, version] as const]
    }),
  )
  return Object.fromEntries(versions.flat())
}

/** The first word that begins like a version: `2.6.12-1+deb12u4`. */
export function versionIn(words: string): string | undefined {
  return /\bv?(\d+\.\d+[\w.+~-]*)/.exec(words)?.[1]
}
