/** The clients of the matrix. Each returns the response as text, and describes a failure instead of throwing. */
import { randomUUID } from 'node:crypto'
import { existsSync, mkdtempSync, readFileSync, rmSync } from 'node:fs'
import { join } from 'node:path'
import { isIpv6Text } from '../../../system/ip/ip-text.ts'
import { PUBLIC_CLIENT_ADDRESS } from '../../../lab/cloud/rules.ts'
import type { Lab } from '../../../lab/lab.ts'
import { http3Client } from '../../../lab/server/http3.ts'
import { CLIENT_ADDRESS, CLIENT_ADDRESS_IPV6 } from '../../../lab/spec.ts'
import { FLOATING_IP } from '../cloud-cluster.ts'
import { BACKEND, endpoint, ENTRY } from './site.ts'

/** Where a client runs: a lab node, and a command that enters a further namespace. */
export interface Origin {
  node: string
  wrapper: readonly string[]
}

/** @param origin default: outside the cluster */
export type Client = (lab: Lab, address: string, port: number, origin?: Origin) => Promise<string>

/** Time limit for an answer that never comes. */
const TIMEOUT_S = 20
const RUN = { timeoutMs: 120_000 }

export const clientAddress = (server: string): string =>
  server === FLOATING_IP ? PUBLIC_CLIENT_ADDRESS : isIpv6Text(server) ? CLIENT_ADDRESS_IPV6 : CLIENT_ADDRESS

/** Distinct lines of a command's output. */
async function output(lab: Lab, from: Origin | string, argv: readonly string[]): Promise<string> {
  const { node, wrapper } = typeof from === 'string' ? { node: from, wrapper: [] } : from
  const { stdout, stderr } = await lab.exec(node, [...wrapper, ...argv], RUN)
  return [...new Set(`${stdout}\n${stderr}`.split('\n').filter(Boolean))].toSorted().join('; ')
}

const curl = (address: string, origin?: Origin): string[] => [
  'curl',
  '-sS',
  ...(origin ? [] : ['--interface', clientAddress(address)]),
]

/** Three requests, each on a new connection. */
export const httpGet: Client = (lab, address, port, origin) => {
  const url = `http://${endpoint(address, port)}/?[1-3]`
  return output(lab, origin ?? 'client', [
    ...curl(address, origin),
    '-m',
    `${TIMEOUT_S}`,
    '--fail-early',
    '-H',
    'Connection: close',
    url,
  ])
}

/** What a client gets from another source address, on connections that retransmit their SYN twice. Empty: nothing. */
export async function httpGetFrom(lab: Lab, source: string, address: string, port: number): Promise<string> {
  const url = `http://${endpoint(address, port)}/?[1-10]`
  const argv = [
    'curl',
    '-s',
    '--no-progress-meter',
    '--interface',
    source,
    '-m',
    '3.5',
    '-Z',
    '--parallel-immediate',
    url,
  ]
  return output(lab, 'client', argv)
}

let lastTransfer: Promise<unknown> = Promise.resolve()

/**
 * Runs one transfer at a time. A transfer fills a VPN's queues, so other transfers may have to retransmit their SYN,
 * and the entry node serves a retransmitted SYN itself.
 */
export const transfer: Client = (...request) => {
  const answer = lastTransfer.then(() => downloadAndUpload(...request))
  lastTransfer = answer.catch(() => undefined)
  return answer
}

/** Downloads a large file, uploads it again, and compares both copies with the original. */
const downloadAndUpload: Client = async (lab, address, port, origin) => {
  const files = `http://${endpoint(address, port)}/files`
  const name = randomUUID()
  const { work } = lab.paths(BACKEND)
  const [original, downloaded, uploaded] = [join(work, 'large'), join(work, `${name}.down`), join(work, name)]
  const common = [...curl(address, origin), '-m', `${3 * TIMEOUT_S}`, '-w', '%header{x-answer}\n']
  const answers = new Set([
    await output(lab, origin ?? 'client', [...common, '-o', downloaded, `${files}/large`]),
    await output(lab, origin ?? 'client', [...common, '-T', original, `${files}/${name}`]),
  ])
  for (const copy of [downloaded, uploaded]) {
    const isIntact = existsSync(copy) && readFileSync(copy).equals(readFileSync(original))
    if (!isIntact) answers.add(copy === downloaded ? 'wrong download' : 'wrong upload')
    rmSync(copy, { force: true })
  }
  return [...answers].join('; ')
}

export function udpRequest(
  lab: Lab,
  node: Origin | string,
  address: string,
  port: number,
  request: string,
): Promise<string> {
  const main = join(import.meta.dirname, 'udp-client-main.ts')
  return output(lab, node, [process.execPath, main, address, `${port}`, `${TIMEOUT_S * 1_000}`, request])
}

/** A client whose requests and replies have at least this many bytes. */
export function udpEcho(bytes: number): Client {
  const request = Array.from({ length: bytes / 5 }, (_, i) => String(i).padStart(5, '.')).join('')
  return (lab, address, port, origin) => udpRequest(lab, origin ?? 'client', address, port, request)
}

export const http3Get: Client = async (lab, address, port) => {
  const directory = mkdtempSync(join(lab.paths(ENTRY).work, 'http3-'))
  const options = ['--quiet', '--exit-on-all-streams-close', `--timeout=${TIMEOUT_S}s`, '--download', directory]
  const said = await output(lab, 'client', http3Client([...options, address, `${port}`, 'https://localhost/answer']))
  const file = join(directory, 'answer')
  return (existsSync(file) && readFileSync(file, 'utf8')) || `no answer: ${said}`
}
