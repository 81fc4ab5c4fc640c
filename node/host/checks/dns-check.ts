/**
 * The `dns` health check (RFC 1035). No query is answered by every server without an upstream, so the check has several,
 * and remembers which one works (docs/design/placement.md#dns-check).
 */
import { randomInt } from 'node:crypto'
import { isIPv6 } from 'node:net'
import { encode, RECURSION_DESIRED, type Packet } from 'dns-packet'
import type { HairpinAddresses } from '../../../datapath/tun/hairpin-device.ts'
import { verdictOn, type CheckResult, type CheckSpec } from './check-basics.ts'
import { responseExcerpt } from './response-excerpt.ts'
import { tcpExchangeCheck } from './tcp-exchange-check.ts'
import { udpCheck } from './udp-check.ts'

/** The query without a question is first, because few servers log it. */
const LOCAL_QUERIES: Packet[] = [{}, { questions: [{ name: 'version.bind', type: 'TXT', class: 'CH' }] }]
/** The other queries are sent after this share of the timeout. */
const FALLBACK_SHARE = 0.25
/** The queries are compared again after this many runs, in case a lost packet has decided. */
const REMEMBERED_RUNS = 3_600
/** The number of services, each on a few addresses. */
const SERVERS_MAX = 4_096

const HEADER_BYTES = 12
const RESPONSE_FLAG = 0x80
const TRUNCATED_FLAG = 0x02
const RCODES = ['NOERROR', 'FORMERR', 'SERVFAIL', 'NXDOMAIN', 'NOTIMP', 'REFUSED']

export class DnsCheck {
  /** TCP and UDP share an entry, because dnsmasq forwards over TCP what it ignores over UDP. */
  readonly #working = new Map<string, { index: number; runs: number }>()

  async run(spec: CheckSpec, hairpin: HairpinAddresses, port: number, signal: AbortSignal): Promise<CheckResult> {
    const attempts = attemptsOf(spec, hairpin)
    const send = (index: number, timeoutMs: number) =>
      exchange({ ...spec, timeoutMs }, attempts[index]!, port, signal).catch(verdictOn)
    const key = `${hairpin.localAddress} ${hairpin.address} ${port} ${spec.dns!.name}`
    const known = this.#working.get(key)
    const preferred = known !== undefined && known.runs++ < REMEMBERED_RUNS ? known.index : 0
    const first = send(preferred, spec.timeoutMs)
    const pause = Promise.withResolvers<undefined>()
    const timer = setTimeout(pause.resolve, spec.timeoutMs * FALLBACK_SHARE, undefined)
    const early = await Promise.race([first, pause.promise])
    clearTimeout(timer)
    if (signal.aborted || (early !== undefined && early.outcome !== 'failed')) return first

    const results = attempts.map((_, i) => (i === preferred ? first : send(i, spec.timeoutMs * (1 - FALLBACK_SHARE))))
    const all = Promise.all(results).then((found) => {
      const index = found.findIndex(({ outcome }) => outcome === 'passed')
      if (this.#working.size >= SERVERS_MAX) this.#working.clear()
      if (index >= 0) this.#working.set(key, { index, runs: 0 })
      return found[index >= 0 ? index : preferred]!
    })
    return Promise.race(results.map(async (one) => ((await one).outcome === 'passed' ? one : all)))
  }
}

interface Attempt extends HairpinAddresses {
  readonly query: Packet
}

/** An access list that drops the node's own address usually admits the loopback address. */
function attemptsOf({ dns }: CheckSpec, { address, localAddress }: HairpinAddresses): Attempt[] {
  const { name } = dns!
  const queries: Packet[] = name ? [{ flags: RECURSION_DESIRED, questions: [{ name, type: 'A' }] }] : LOCAL_QUERIES
  const sources = address === localAddress ? [address, isIPv6(address) ? '::1' : '127.0.0.1'] : [localAddress]
  return sources.flatMap((source) => queries.map((query) => ({ address, localAddress: source, query })))
}

async function exchange(spec: CheckSpec, attempt: Attempt, port: number, signal: AbortSignal): Promise<CheckResult> {
  const { protocol, name } = spec.dns!
  const id = randomInt(2 ** 16)
  const query = encode({ ...attempt.query, type: 'query', id })
  const length = Buffer.from(protocol === 'tcp' ? [query.length >> 8, query.length & 0xff] : [])
  const request = { ...spec, sendHex: Buffer.concat([length, query]).toString('hex') }
  const judge = (response: Buffer): CheckResult =>
    dnsVerdict(response.subarray(length.length), id, name) ?? {
      outcome: 'failed',
      why: `not a DNS response: ${responseExcerpt(response)}`,
    }
  return (protocol === 'tcp' ? tcpExchangeCheck : udpCheck)(request, attempt, port, signal, judge)
}

/**
 * Reads only the header. Without a name, any response code shows that the server works.
 * @returns undefined if the message is not the response to the query
 */
export function dnsVerdict(message: Buffer, id: number, name: string | undefined): CheckResult | undefined {
  if (message.length < HEADER_BYTES || message.readUInt16BE(0) !== id || !(message[2]! & RESPONSE_FLAG))
    return undefined
  if (name === undefined) return { outcome: 'passed', answer: 'DNS response' }
  const code = message[3]! & 0xf
  // Response rate limiting sends truncated responses without records.
  if (code === 0 && (message.readUInt16BE(6) > 0 || message[2]! & TRUNCATED_FLAG))
    return { outcome: 'passed', answer: `${name} resolves` }
  const reason = code === 0 ? 'no A record' : (RCODES[code] ?? `response code ${code}`)
  return { outcome: 'failed', why: `${name} does not resolve: ${reason}` }
}
