/**
 * Measures DNS responses per second (see datagrams.ts). Each client port is a separate flow, so nearly every query
 * starts one.
 */
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { benchDatagrams, type DatagramResult } from './datagrams.ts'
import type { RunContext } from '../context.ts'
import { runOn } from '../labs.ts'
import { type BenchResult, failedChecks } from '../tables.ts'
import { DNS_NAME, DNS_PORT, dnsperf, dnsServer } from '../../server/dns.ts'
import { unlessEnded } from '../../waiting.ts'

const SOURCE_PORTS = 50
const OUTSTANDING = 200
const OVERTIME_MS = 30_000
/** Share of the queries that may get no response. */
const LOST_SHARE_MAX = 0.001

/** @throws Error on output without statistics */
export function parseDnsperf(output: string): DatagramResult {
  const figure = (label: string): number => {
    const text = new RegExp(`^\\s*Queries ${label}:\\s+([\\d.]+)`, 'mu').exec(output)?.[1]
    if (text === undefined) throw new Error(`unexpected dnsperf output: ${output.trim().slice(-400)}`)
    return Number(text)
  }
  const [sent, completed] = [figure('sent'), figure('completed')]
  const errors = completed - Number(/NOERROR (\d+)/u.exec(output)?.[1] ?? 0)
  const problems = failedChecks(
    sent - completed > sent * LOST_SHARE_MAX && `${sent - completed} of ${sent} queries got no response`,
    errors > 0 && `${errors} responses were errors`,
  )
  return { perSecond: figure('per second'), problems }
}

export function bench(context: RunContext): Promise<BenchResult> {
  return benchDatagrams(context, {
    name: 'DNS responses',
    how: `Knot with one worker; dnsperf with ${SOURCE_PORTS} source ports and ${OUTSTANDING} outstanding queries`,
    port: DNS_PORT,
    session: 'proxy_responses 1; proxy_timeout 5s;',
    server: dnsServer(),
    async load(lab, address, port, seconds) {
      const file = join(lab.paths('h1').work, 'queries')
      writeFileSync(file, `${DNS_NAME} A\n`, { mode: 0o644 })
      const args = [
        '-s',
        address,
        '-p',
        port,
        '-d',
        file,
        '-l',
        seconds,
        '-c',
        SOURCE_PORTS,
        '-q',
        OUTSTANDING,
        '-T',
        1,
      ]
      const output = runOn(lab, 'client', dnsperf(args.map(String)), { timeoutMs: seconds * 1_000 + OVERTIME_MS })
      return parseDnsperf(await unlessEnded(context.signal, output))
    },
  })
}
