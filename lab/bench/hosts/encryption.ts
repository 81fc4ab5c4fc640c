/**
 * Measures the cost of redirecting through WireGuard. Encryption, in the kernel or in wireguard-go, dominates that
 * cost, so the reference is the same WireGuard tunnel without DPR. Direct connections and unencrypted IPIP are also
 * measured.
 *
 *   DPR         client ─▶ router ─▶ h1, datapath ─▶ WireGuard ─▶ h2 ─▶ client
 *   reference   client ─▶ router ─▶ h1, kernel routing ─▶ WireGuard ─▶ h2 ─▶ client
 */
import { join } from 'node:path'
import { wrkErrors } from './workloads.ts'
import { compare, type Contender, describeRounds, DIRECT, ratioResult, viaVip, type Workload } from '../compare.ts'
import type { RunContext } from '../context.ts'
import { count, gigabits, perSecond } from '../format.ts'
import { runOn } from '../labs.ts'
import type { Target } from '../statistics.ts'
import { type BenchResult, failedChecks } from '../tables.ts'
import type { Lab } from '../../lab.ts'
import { CONNECTIONS, makeSparse, runCurl, runWrk } from '../../load/tools.ts'
import { CLIENT_ADDRESS } from '../../spec.ts'

const UPLOAD_BYTES = 128 * 1024 * 1024
/** The MTU and MSS that the daemons use on links with an MTU of 1,500 bytes. */
const DEVICE_MTU = 1_420
const MSS = 1_360
/** Address on h2 that only the plain tunnel leads to, and its routing table. */
const TUNNELLED_ADDRESS = '10.66.0.1'
const TABLE = 66
const WIREGUARD_PORT = 51_821

/** `rate` is in GETs or bytes per second. */
type Rated = Workload<{ rate: number; problems: string[] }>

const COMMON: Omit<Rated, 'run' | 'show'> = {
  figure: ({ rate }) => rate,
  mayPunt: true,
  problems({ problems, h1 }, path) {
    const isTunnelled = h1.packetsIpip > 0 && h1.packetsMac === 0 && h1.flowsLocal === 0
    return failedChecks(...problems, path === 'ipip' && !isTunnelled && 'some traffic bypassed the tunnel')
  },
}

const WORKLOADS: Readonly<Record<string, Rated>> = {
  'GET/s': {
    ...COMMON,
    show: perSecond,
    async run({ signal }, lab, address, seconds) {
      const wrk = await runWrk(lab, `http://${address}/`, seconds, [], signal)
      return { rate: wrk.requestsPerSecond, problems: wrkErrors(wrk) }
    },
  },
  upload: {
    ...COMMON,
    show: gigabits,
    async run({ signal }, lab, address) {
      const { status, bytes, bytesPerSecond } = await runCurl(lab, 'upload', address, bodyFile(lab), signal)
      const isComplete = status === 200 && bytes === UPLOAD_BYTES
      return {
        rate: bytesPerSecond,
        problems: isComplete ? [] : [`${bytes} bytes were uploaded, with status ${status}`],
      }
    },
  },
}

const bodyFile = (lab: Lab): string => join(lab.paths('h1').work, 'upload')

function casesAgainst(reference: Contender, label: string, target?: Target) {
  const contenders = { ours: viaVip('ipip'), reference }
  return Object.entries(WORKLOADS).map(([kind, workload]) => ({
    name: `${kind}, ${label}`,
    workload,
    contenders,
    target,
  }))
}

export async function bench(context: RunContext): Promise<BenchResult> {
  let implementation = ''
  const encrypted = async (lab: Lab) => {
    implementation = await wireGuardName(lab)
    makeSparse(bodyFile(lab), UPLOAD_BYTES)
    return [
      ...casesAgainst(await viaPlainTunnel(lab), 'WireGuard ÷ WireGuard without DPR', { atLeast: 0.9 }),
      ...casesAgainst(DIRECT, 'WireGuard ÷ direct'),
    ]
  }
  const unencrypted = (lab: Lab) => {
    makeSparse(bodyFile(lab), UPLOAD_BYTES)
    return casesAgainst(DIRECT, 'unencrypted IPIP ÷ direct')
  }
  const measured = await compare(context, [
    { spec: { addressing: 'ipip', encryption: 'all' }, cases: encrypted },
    { spec: { addressing: 'ipip', encryption: 'none' }, cases: unencrypted },
  ])
  return ratioResult(measured, {
    title: `Redirected through WireGuard, using ${implementation}`,
    how:
      `nginx with one worker. GET/s: wrk -t1 -c${CONNECTIONS} -d${context.options.seconds}, keep-alive. Uploads: ` +
      `${count(UPLOAD_BYTES)} bytes with curl, one connection;\n${describeRounds(context)}`,
  })
}

export async function wireGuardName(lab: Lab): Promise<string> {
  return (await lab.status('h1')).encryption!.by === 'kernel' ? 'kernel WireGuard' : 'wireguard-go'
}

/**
 * Makes h1's kernel route one address into a plain tunnel. h2 advertises the same MSS as with DPR, so that the packets are
 * alike. DPR additionally chooses the backend node, and adds and removes an outer header.
 */
async function viaPlainTunnel(lab: Lab): Promise<Contender> {
  const [device] = await plainTunnel(lab, [TUNNELLED_ADDRESS, CLIENT_ADDRESS])
  await shell(lab, 'h1', `sysctl -qw net.ipv4.ip_forward=1; ip route add ${TUNNELLED_ADDRESS} dev ${device}`)
  await shell(lab, 'h2', `ip address add ${TUNNELLED_ADDRESS}/32 dev lo`)
  await shell(lab, 'h2', `ip rule add from ${TUNNELLED_ADDRESS} table ${TABLE}`)
  await shell(lab, 'h2', `ip route add default via ${lab.host('h2').gateway} advmss ${MSS} table ${TABLE}`)
  await shell(lab, 'router', `ip route add ${TUNNELLED_ADDRESS} via ${lab.host('h1').address}`)
  return { path: 'direct', address: () => TUNNELLED_ADDRESS }
}

/** Creates a plain tunnel for a proxy on h1. @returns h2's address in the tunnel */
export async function tunnelForProxy(lab: Lab): Promise<string> {
  const [near, far] = ['10.67.0.1', '10.67.0.2']
  const [first, second] = await plainTunnel(lab, [far, near])
  await shell(lab, 'h1', `ip address add ${near} peer ${far} dev ${first}`)
  await shell(lab, 'h2', `ip address add ${far} peer ${near} dev ${second}`)
  return far
}

/**
 * Creates a pair of WireGuard devices on h1 and h2, configured like those of the daemons.
 * @param allowedIps the address that h1 reaches through the tunnel, and the one that h2 does
 * @returns the device names
 */
async function plainTunnel(lab: Lab, allowedIps: readonly [string, string]): Promise<string[]> {
  const ends = ['h1', 'h2'].map((host) => ({
    host,
    device: `p${process.pid}${host}`,
    keyFile: join(lab.paths(host).directory, 'plain.key'),
  }))
  for (const { host, device, keyFile } of ends) {
    await shell(lab, host, `umask 077; wg genkey > ${keyFile}`)
    // Linux shares CPU time between sessions. In the load generator's session, wireguard-go would be woken less often
    // and carry a third more than it does as a service.
    await shell(lab, host, `ip link add ${device} type wireguard 2>/dev/null || setsid wireguard-go ${device}`)
    await shell(lab, host, `ip link set ${device} mtu ${DEVICE_MTU} up`)
    await shell(lab, host, `wg set ${device} private-key ${keyFile} listen-port ${WIREGUARD_PORT}`)
  }
  for (const [i, { host, device }] of ends.entries()) {
    const other = ends[1 - i]!
    const peer = `peer $(wg pubkey < ${other.keyFile}) endpoint ${lab.host(other.host).address}:${WIREGUARD_PORT}`
    await shell(lab, host, `wg set ${device} ${peer} allowed-ips ${allowedIps[i]}/32`)
  }
  return ends.map(({ device }) => device)
}

function shell(lab: Lab, node: string, script: string): Promise<string> {
  return runOn(lab, node, ['sh', '-ec', script])
}
