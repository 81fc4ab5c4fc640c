/**
 * Runs Debian's dnsmasq next to the lab's web server, and provides a DNS client. A TXT record identifies the node that
 * responds.
 */
import type { Lab } from '../../lab/lab.ts'
import { NGINX_SERVER } from './nginx.ts'
import { eventually } from '../patience.ts'

/** Name whose TXT record is the host's name; `LARGE`: one whose answer needs fragments with EDNS (RFC 6891). */
export const WHO = 'who.dpr.test'
export const LARGE = 'large.dpr.test'
const LARGE_STRINGS = 16
const STRING_BYTES = 200

/**
 * A shell's line that starts dnsmasq in the background. It listens on the wildcard address, and answers from the address
 * that was asked (IP_PKTINFO).
 */
export function dnsmasq(options: string): string {
  return `dnsmasq --keep-in-foreground --conf-file=/dev/null --user=root --pid-file= --no-resolv --no-hosts ${options} &`
}

/** Server for `labUp({ server })`: dnsmasq beside nginx. */
export const DNS_SERVER = [
  `large=$(for i in $(seq ${LARGE_STRINGS}); do printf ',%0${STRING_BYTES}d' $i; done)`,
  dnsmasq(`--edns-packet-max=4096 --txt-record=${WHO},$DPR_HOST --txt-record=${LARGE}$large`),
  NGINX_SERVER,
].join('\n')

/** Waits until somebody listens for DNS on all hosts: labs wait for their web servers only. */
export async function answersDns(lab: Lab): Promise<void> {
  await eventually(
    'hosts on which somebody listens for DNS',
    async () => {
      const listing = lab.hosts.map(({ name }) => lab.exec(name, ['ss', '-Hlnu', 'sport = :53']))
      return (await Promise.all(listing)).filter(({ stdout }) => stdout.includes('0.0.0.0:53')).length
    },
    (count) => count === lab.hosts.length,
  )
}

export interface Answer {
  /** Address and port from which the answer came. */
  from: string
  bytes: number
  text: string
}

/**
 * Program that runs in the client's namespace and asks all questions at once: RFC 1035, a question for a TXT record with an EDNS
 * option. Exits with 1 when one of them is not answered.
 */
const ASK = `
const { createSocket } = require('node:dgram')
const { address, name, ports, times, waitMs } = JSON.parse(process.argv[1])
const labels = name.split('.').map((l) => Buffer.from([l.length, ...Buffer.from(l)]))
const question = Buffer.concat([Buffer.from('123401000001000000000001', 'hex'), ...labels,
  Buffer.from('0000100001' + '000029100000000000' + '0000', 'hex')])
const ask = (port) => new Promise((resolve, reject) => {
  const socket = createSocket('udp4')
  const timer = setTimeout(() => reject(new Error('no answer to port ' + port)), waitMs)
  const answers = []
  socket.on('message', (bytes, from) => {
    answers.push({ from: from.address + ':' + from.port, bytes: bytes.length, text: bytes.toString('latin1') })
    if (answers.length < times) return socket.send(question, 53, address)
    clearTimeout(timer)
    socket.close()
    resolve(answers)
  })
  socket.on('error', reject)
  socket.bind(port, () => socket.send(question, 53, address))
})
Promise.all(ports.map(ask)).then((all) => console.log(JSON.stringify(all.flat())),
  (error) => { console.error(error.message); process.exit(1) })`

/** Sends `times` consecutive queries from each of these ports. Every query must be answered. */
export async function ask(
  lab: Lab,
  address: string,
  name: string,
  ports: readonly number[],
  times = 1,
  waitMs = 20_000,
): Promise<Answer[]> {
  const request = JSON.stringify({ address, name, ports, times, waitMs })
  const { code, stdout, stderr } = await lab.exec('client', [process.execPath, '-e', ASK, request])
  if (code !== 0) throw new Error(`asking ${address} for ${name}: ${stderr.trim()}`)
  return JSON.parse(stdout) as Answer[]
}

/** Host that an answer for WHO names. */
export function hostOf({ text }: Answer): string {
  return /h\d+$/.exec(text.slice(0, text.lastIndexOf('\0\0\x29')))?.[0] ?? `none in ${JSON.stringify(text)}`
}
