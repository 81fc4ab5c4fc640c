/**
 * Measures the cost of redirecting through WireGuard. Encryption, in the kernel or in wireguard-go, dominates that
 * cost, so the reference is the same WireGuard tunnel without DPR. Direct connections and unencrypted IPIP are also
 * measured.
 *
 *   DPR         client ─▶ router ─▶ h1, datapath ─▶ WireGuard ─▶ h2 ─▶ client
 *   reference   client ─▶ router ─▶ h1, kernel routing ─▶ WireGuard ─▶ h2 ─▶ client
 */
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { counting, inLab } from '../labs.ts'
import type { Target } from '../statistics.ts'
import { type BenchResult, count, interleave, RATIO_COLUMNS, ratioRow, type Row, type RunContext } from '../tables.ts'
import type { Lab } from '../../lab.ts'
import { NGINX_SERVER } from '../../server/nginx.ts'
import { CLIENT_ADDRESS, type LabSpec } from '../../spec.ts'
import { makeSparse, runCurl, CONNECTIONS, runWrk } from '../../load/tools.ts'

const TARGET: Target = { atLeast: 0.9 }
const UPLOAD_BYTES = 128 * 1024 * 1024
/** MTU and MSS as the daemons have them over links of 1,500 bytes. */
const DEVICE_MTU = 1_420
const MSS = 1_360

type Kind = 'GET/s' | 'upload'

interface Run {
  /** GETs a second, or bytes a second. */
  rate: number
  /** Reasons why the run is no measurement. */
  problems: string[]
}

interface Comparison {
  name: string
  kind: Kind
  target?: Target
  reference: string
}

interface Raw {
  name: string
  ours: Run[]
  reference: Run[]
}

export async function benchEncryption(context: RunContext): Promise<BenchResult> {
  const directory = mkdtempSync(join(tmpdir(), 'dpr-bench-'))
  const file = join(directory, 'body')
  makeSparse(file, UPLOAD_BYTES)
  const rows: Row[] = []
  const raw: Raw[] = []
  let by = ''
  const encrypting = async (encryption: LabSpec['encryption'], use: (lab: Lab) => Promise<void>): Promise<void> => {
    const shape = { segments: 1, hostsPerSegment: 2, policy: 'router', addressing: 'ipip', encryption } as const
    await inLab(context, { ...shape, server: NGINX_SERVER }, use)
  }
  const compare = async (lab: Lab, comparison: Comparison): Promise<void> => {
    const measured = await measure(context, lab, file, comparison)
    raw.push(measured)
    const { name, kind, target } = comparison
    const sides = [measured.ours, measured.reference] as const
    rows.push(
      ratioRow(
        name,
        target,
        sides,
        ({ rate }) => rate,
        (rate) => show(kind, rate),
      ),
    )
  }
  try {
    await encrypting('all', async (lab) => {
      const { encryption } = await lab.status('h1')
      by = encryption!.by === 'kernel' ? 'kernel WireGuard' : 'wireguard-go'
      await withPlainTunnel(lab, DEVICE_MTU, MSS, async () => {
        for (const kind of ['GET/s', 'upload'] as const) {
          const name = `${kind}, WireGuard ÷ WireGuard without DPR`
          await compare(lab, { name, kind, target: TARGET, reference: TUNNELLED_ADDRESS })
        }
      })
      for (const kind of ['GET/s', 'upload'] as const)
        await compare(lab, { name: `${kind}, WireGuard ÷ direct`, kind, reference: lab.host('h2').address })
    })
    await encrypting('none', async (lab) => {
      for (const kind of ['GET/s', 'upload'] as const)
        await compare(lab, { name: `${kind}, unencrypted IPIP ÷ direct`, kind, reference: lab.host('h2').address })
    })
  } finally {
    rmSync(directory, { recursive: true, force: true })
  }
  const { pairs, seconds } = context.options
  const section = {
    title: `Redirected through WireGuard, using ${by}`,
    how:
      `nginx with one worker. GET/s: wrk -t1 -c${CONNECTIONS} -d${seconds}, keep-alive. Uploads: ` +
      `${count(UPLOAD_BYTES)} bytes with curl, one connection.\nInterleaved pairs: ${pairs}, after a ` +
      'warm-up.',
    columns: RATIO_COLUMNS,
    rows,
    remarks: [],
  }
  return { sections: [section], raw }
}

async function measure(context: RunContext, lab: Lab, file: string, comparison: Comparison): Promise<Raw> {
  const { name, kind, reference } = comparison
  const one = (address: string) =>
    kind === 'GET/s' ? gets(context, lab, address) : upload(context, lab, address, file)
  const ours = async (): Promise<Run> => {
    const { result: run, h1 } = await counting(context, lab, () => one(lab.host('h1').published[0]!))
    const { packetsIpip, packetsMac, flowsLocal } = h1
    const went = packetsIpip > 0 && packetsMac === 0 && flowsLocal === 0
    return went ? run : { ...run, problems: [...run.problems, 'some traffic bypassed the tunnel'] }
  }
  const ways = { ours, reference: () => one(reference) }
  await interleave(1, ways)
  const { pairs } = context.options
  const runs = await interleave(pairs, ways, (pair, { ours: a, reference: b }) =>
    context.say(`  ${name}: pair ${pair} of ${pairs}: ${show(kind, a.rate)} ÷ ${show(kind, b.rate)}`),
  )
  return { name, ...runs }
}

async function gets(context: RunContext, lab: Lab, address: string): Promise<Run> {
  const wrk = await runWrk(lab, `http://${address}/`, context.options.seconds, [], context.signal)
  const problems =
    wrk.socketErrors + wrk.badAnswers > 0
      ? [`${wrk.socketErrors} socket errors, ${wrk.badAnswers} error responses`]
      : []
  return { rate: wrk.requestsPerSecond, problems }
}

async function upload(context: RunContext, lab: Lab, address: string, file: string): Promise<Run> {
  const { status, bytes, bytesPerSecond } = await runCurl(lab, 'upload', address, file, context.signal)
  const isWhole = status === 200 && bytes === UPLOAD_BYTES
  return { rate: bytesPerSecond, problems: isWhole ? [] : [`${bytes} bytes were uploaded, with status ${status}`] }
}

function show(kind: Kind, rate: number): string {
  return kind === 'GET/s' ? `${count(rate)}/s` : `${((rate * 8) / 1e9).toFixed(2)} Gbit/s`
}

/** Address of the plain tunnel: on h2, and nowhere else. */
const TUNNELLED_ADDRESS = '10.66.0.1'
const PORT = 51_821
const TABLE = 66

/**
 * Adds a second pair of WireGuard devices between h1 and h2, made as the daemons make theirs, into which h1's kernel routes
 * what comes for one address. What DPR does besides is to decide, and to add and take off an outer header.
 * @param mtu of the devices, bytes
 * @param mss that h2 offers for the address: that of DPR's, so that packets are alike
 */
async function withPlainTunnel<T>(lab: Lab, mtu: number, mss: number, use: () => Promise<T>): Promise<T> {
  const [device] = await plainTunnel(lab, mtu, [TUNNELLED_ADDRESS, CLIENT_ADDRESS])
  await runIn(lab, 'h1', `sysctl -qw net.ipv4.ip_forward=1; ip route add ${TUNNELLED_ADDRESS} dev ${device}`)
  await runIn(
    lab,
    'h2',
    `ip address add ${TUNNELLED_ADDRESS}/32 dev lo; ip rule add from ${TUNNELLED_ADDRESS} table ${TABLE}
     ip route add default via ${lab.host('h2').gateway} advmss ${mss} table ${TABLE}`,
  )
  await runIn(lab, 'router', `ip route add ${TUNNELLED_ADDRESS} via ${lab.host('h1').address}`)
  return use()
}

/** Makes such a pair for a proxy of h1. @returns the address of its server h2, to which nothing else leads */
export async function tunnelForProxy(lab: Lab): Promise<string> {
  const [near, far] = ['10.67.0.1', '10.67.0.2']
  const [first, second] = await plainTunnel(lab, DEVICE_MTU, [far, near])
  await runIn(lab, 'h1', `ip address add ${near} peer ${far} dev ${first}`)
  await runIn(lab, 'h2', `ip address add ${far} peer ${near} dev ${second}`)
  return far
}

/**
 * Makes a pair of WireGuard devices, one on h1 and one on h2.
 * @param taken an address that h1 reaches by the pair, and one that h2 does
 * @returns the names of the devices, which are gone with the lab
 */
async function plainTunnel(lab: Lab, mtu: number, taken: readonly [string, string]): Promise<[string, string]> {
  const directory = mkdtempSync(join(tmpdir(), 'dpr-plain-'))
  const [h1, h2] = [lab.host('h1'), lab.host('h2')]
  try {
    const ends = [
      { host: h1, other: h2, device: `p${process.pid}a`, takes: taken[0] },
      { host: h2, other: h1, device: `p${process.pid}b`, takes: taken[1] },
    ]
    const keys: string[] = []
    for (const { host, device } of ends) {
      const file = join(directory, host.name)
      writeFileSync(file, `${await runIn(lab, host.name, 'wg genkey')}\n`, { mode: 0o600 })
      // As a service, wireguard-go has a session of its own: the kernel shares out processors by session, and in the load
      // generator's it would be woken less often and carry a third more.
      const make = `ip link add ${device} type wireguard 2>/dev/null || setsid wireguard-go ${device}`
      await runIn(lab, host.name, make)
      const set = `wg set ${device} private-key ${file} listen-port ${PORT}`
      await runIn(lab, host.name, `ip link set ${device} mtu ${mtu} up; ${set}`)
      keys.push(await runIn(lab, host.name, `wg pubkey < ${file}`))
    }
    for (const [i, { host, other, device, takes }] of ends.entries()) {
      const peer = `peer ${keys[1 - i]} endpoint ${other.address}:${PORT} allowed-ips ${takes}/32`
      await runIn(lab, host.name, `wg set ${device} ${peer}`)
    }
    return [ends[0]!.device, ends[1]!.device]
  } finally {
    rmSync(directory, { recursive: true, force: true })
  }
}

async function runIn(lab: Lab, node: string, script: string): Promise<string> {
  const { code, stdout, stderr } = await lab.exec(node, ['sh', '-ec', script])
  if (code !== 0) throw new Error(`${node}: ${stderr.trim()}`)
  return stdout.trim()
}
