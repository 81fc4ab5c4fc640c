/**
 * One column of the matrix: every host set-up (set-ups.ts) in one mode (modes.ts) with one datapath. There is one
 * assertion: a redirected client gets what a direct client gets.
 *
 *     direct       client ───────────────▶ h2      h2 has the set-up, and serves everything locally
 *     redirected   client ──▶ h1 ────────▶ h2      h1 redirects everything
 *
 * Answers name the host that served them. So an ejection or a moved SYN, after which h1 answers, fails the row.
 */
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import type { Lab } from '../../../lab/lab.ts'
import { publishedBy, type DatapathName } from '../../../lab/spec.ts'
import { labDown, labUp } from '../../../lab/up.ts'
import { uniqueName } from '../../lab/labs.ts'
import { eventually } from '../../patience.ts'
import { repeatAfterStall, unlessStalled } from '../repeat-after-stall.ts'
import { clientAddress } from './clients.ts'
import { MODES, type Mode } from './modes.ts'
import { nginxCommand, UDP_SERVER } from './servers.ts'
import { PEER_PORT, SET_UPS, type SetUp } from './set-ups.ts'
import { BACKEND, ENTRY, siteAddresses, startProcess } from './site.ts'
import { sh } from '../hosts.ts'

export function describeMatrix(mode: Mode, datapath: DatapathName): void {
  const isNodeIp = 'network' in MODES[mode]
  const setUps = SET_UPS.filter(({ isNodeIpOnly }) => isNodeIp || !isNodeIpOnly)

  describe(`${mode}, ${datapath} datapath`, () => {
    const name = uniqueName()
    let lab: Lab
    beforeAll(async () => {
      const available = setUps.filter(({ unavailable }) => unavailable === undefined)
      const services = available.map(({ protocol, port }) => ({ protocol, port }))
      const overrides = {
        [ENTRY]: { services, policy: { name: 'router' } },
        [BACKEND]: { services, policy: { name: 'local' } },
      }
      lab = await labUp({ ...MODES[mode], name, datapath, family: 'both', servers: false, overrides })
      await startServers(lab, available)
    })
    afterAll(() => labDown(name))

    for (const setUp of setUps) {
      it(setUp.name, async ({ skip }) => {
        skip(setUp.unavailable !== undefined, setUp.unavailable)
        await setUp.apply?.(lab, setUp.port)
        await repeatAfterStall(lab, () => compareClients(lab, setUp))
      })
    }
  })
}

async function compareClients(lab: Lab, setUp: SetUp): Promise<void> {
  await untilEligible(lab, setUp)
  // A path MTU that an earlier row has learned would hide the loss of a first large datagram.
  await Promise.all(['client', BACKEND].map((node) => sh(lab, node, 'ip route flush cache; ip -6 route flush cache')))
  const [direct, redirected] = await Promise.all([answersAt(lab, BACKEND, setUp), answersAt(lab, ENTRY, setUp)])
  const expected = publishedBy(lab.host(BACKEND)).map((address) => `${BACKEND} ${clientAddress(address)}`)
  // After a stall, the entry node may serve a client itself.
  const served = redirected.map((answer) => answer.replace(new RegExp(`^${ENTRY} `, 'u'), `${BACKEND} `))
  expect({ direct, served }).toEqual({ direct: expected, served: expected })
  unlessStalled(() => expect(redirected).toEqual(expected))
}

async function startServers(lab: Lab, setUps: readonly SetUp[]): Promise<void> {
  startProcess(lab, 'client', [...UDP_SERVER, 'peer', `0.0.0.0/${PEER_PORT}`, `::/${PEER_PORT}`])
  for (const host of [ENTRY, BACKEND]) {
    // Servers can bind to a VIP only after the daemon has added it.
    const isBindable = (listing: string): boolean =>
      siteAddresses(lab, host).every((one) => listing.includes(` ${one}/`))
    await eventually(`addresses of ${host}`, () => sh(lab, host, 'ip -brief address'), isBindable)
    const sites = setUps.flatMap(({ nginx, port }) => nginx?.(lab, host, port) ?? [])
    const sockets = setUps.flatMap(({ udp, port }) => udp?.(lab, host).map((address) => `${address}/${port}`) ?? [])
    startProcess(lab, host, nginxCommand(lab.paths(host).work, 'nginx', sites))
    startProcess(lab, host, [...UDP_SERVER, host, ...sockets])
    for (const { start, port } of setUps) await start?.(lab, host, port)
  }
}

/** Waits until the entry node may redirect the service to the backend node, and neither has a warning about it. */
async function untilEligible(lab: Lab, { protocol, port }: SetUp): Promise<void> {
  const service = new RegExp(`\\b${protocol}/${port}\\b`, 'u')
  const obstacles = async (): Promise<unknown[]> => {
    const [entry, backend, peers] = await Promise.all([lab.status(ENTRY), lab.status(BACKEND), lab.peers(ENTRY)])
    const peer = peers.find(({ name }) => name === BACKEND)
    const seen = peer?.services.find((one) => one.service === `${protocol}/${port}`)
    return [
      ...[...entry.warnings, ...backend.warnings].filter((warning) => service.test(warning)),
      ...(peer?.status === 'alive' && seen?.health === 'healthy' ? [] : [peer]),
    ]
  }
  await eventually('obstacles to redirecting', obstacles, (found) => found.length === 0, { everyMs: 200 })
}

/** What clients of a host's IPv4 and IPv6 addresses get. */
function answersAt(lab: Lab, host: string, { client, port }: SetUp): Promise<string[]> {
  return Promise.all(publishedBy(lab.host(host)).map((address) => client(lab, address, port)))
}
