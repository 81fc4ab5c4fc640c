/**
 * Measures DNS responses per second (see datagrams.ts). Each client port is a separate flow, so nearly every query
 * starts one.
 */
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { benchDatagrams } from './datagrams.ts'
import type { BenchResult, RunContext } from '../tables.ts'
import { DNS_NAME, DNS_PORT, dnsperf, dnsServer } from '../../server/dns.ts'
import { unlessEnded } from '../../waiting.ts'

/** Numbers of sockets that ask, and of questions that are open at a time. */
const CLIENTS = 50
const OPEN = 200
const OVERTIME_MS = 30_000
/** Largest share of the questions that may stay without an answer. */
const LOST_SHARE_MAX = 0.001

export interface DnsperfResult {
  perSecond: number
  problems: string[]
}

/** @throws Error on output without figures */
export function parseDnsperf(output: string): DnsperfResult {
  const figure = (label: string): number => Number(new RegExp(`^\\s*${label}:\\s+([\\d.]+)`, 'mu').exec(output)?.[1])
  const [sent, completed, perSecond] = [
    figure('Queries sent'),
    figure('Queries completed'),
    figure('Queries per second'),
  ]
  if (Number.isNaN(sent + completed + perSecond))
    throw new Error(`unexpected dnsperf output: ${output.trim().slice(-400)}`)
  const good = Number(/NOERROR (\d+)/u.exec(output)?.[1] ?? 0)
  const lost = sent - completed
  return {
    perSecond,
    problems: [
      ...(lost > sent * LOST_SHARE_MAX ? [`${lost} of ${sent} queries got no response`] : []),
      ...(good < completed ? [`${completed - good} responses were errors`] : []),
    ],
  }
}

export function benchDns(context: RunContext): Promise<BenchResult> {
  return benchDatagrams(context, {
    answers: 'DNS responses',
    port: DNS_PORT,
    session: 'proxy_responses 1; proxy_timeout 5s;',
    server: dnsServer(),
    how: `Knot with one worker; dnsperf with ${CLIENTS} source ports and ${OPEN} outstanding queries`,
    async load(lab, address, port, seconds) {
      const questions = join(lab.paths('h1').work, 'questions')
      writeFileSync(questions, `${DNS_NAME} A\n`, { mode: 0o644 })
      const options = { '-s': address, '-p': port, '-d': questions, '-l': seconds, '-c': CLIENTS, '-q': OPEN, '-T': 1 }
      const argv = dnsperf(Object.entries(options).flatMap(([name, value]) => [name, String(value)]))
      const asked = lab.exec('client', argv, { timeoutMs: seconds * 1_000 + OVERTIME_MS })
      const { code, stdout, stderr } = await unlessEnded(context.signal, asked)
      if (code !== 0) throw new Error(`dnsperf exited with ${code}: ${stderr.trim()}`)
      return parseDnsperf(stdout)
    },
  })
}
