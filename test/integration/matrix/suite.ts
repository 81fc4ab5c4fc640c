/**
 * Runs the clusters (clusters.ts) of one mode, with two kinds of tests. In a pairwise row (rows.ts), a client is served
 * from its location. Under each host set-up (set-ups.ts), a redirected client gets what a direct client gets:
 *
 *     direct       client ───────────────▶ h2      h2 has the set-up, and serves everything locally
 *     redirected   client ──▶ h1 ────────▶ h2      h1 redirects everything
 *
 * Answers name the host that served them. So an ejection or a moved SYN, after which h1 answers, fails the row.
 */
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import type { Lab } from '../../../lab/lab.ts'
import { serviceAddressesOf } from '../../../lab/spec.ts'
import { eventually } from '../../patience.ts'
import { sh, untilConverged } from '../hosts.ts'
import { repeatAfterStall, unlessStalled } from '../repeat-after-stall.ts'
import { clientAddress } from './clients.ts'
import { CLUSTERS, type Cluster, type Mode } from './clusters.ts'
import { preferNodeIp } from './locations.ts'
import { chooseRows, OFFLOADS, type Row } from './rows.ts'
import { RunningCluster } from './running-cluster.ts'
import { nginxCommand, nginxSite, UDP_SERVER } from './servers.ts'
import { PEER_PORT, PLAIN_PORT, SET_UPS, type SetUp, type Surroundings } from './set-ups.ts'
import { BACKEND, endpoint, ENTRY, startProcess } from './site.ts'

export function describeMatrix(mode: Mode): void {
  const rows = chooseRows()
  for (const cluster of CLUSTERS.filter((one) => one.mode === mode)) {
    const own = rows.filter((row) => row.cluster === cluster)
    describe(`${mode}, ${cluster.kind}, ${cluster.datapath} datapath`, () => describeCluster(cluster, own))
  }
}

function describeCluster(cluster: Cluster, rows: readonly Row[]): void {
  const setUps = cluster.comparesClients ? SET_UPS : []
  const running = new RunningCluster(cluster)
  beforeAll(async () => {
    const available = SET_UPS.filter((one) => one.port === PLAIN_PORT || (setUps.includes(one) && !one.unavailable))
    await running.start([
      ...available.map(({ protocol, port }) => ({ protocol, port })),
      ...rows.map(({ setUp: { protocol }, port, targetPort }) => ({ protocol, port, targetPort })),
    ])
    await startServers(running, available, rows)
  })
  afterAll(() => running.stop())

  // The paths take seconds to follow a source filter, so its rows run together.
  for (const row of rows.toSorted((a, b) => b.sourceFilter.localeCompare(a.sourceFilter))) {
    const { setUp, location, ownServer, bind, sourceFilter, offload, port } = row
    it(`row ${port}: ${location}, own server ${ownServer}, bound to ${bind}, ${sourceFilter}, ${offload}: ${setUp.combinedName ?? setUp.name}`, async () => {
      await running.setNetwork(row)
      if (setUp.protocol === 'udp' && bind === 'wildcard' && ownServer === 'up') await preferNodeIp(running.lab)
      await setUp.apply?.(running.lab, row.targetPort ?? port, surroundingsOf(running, row))
      await repeatAfterStall(running.lab, () => expectServed(running, row))
    })
  }

  // UDP servers differ in how they send, for example with GSO, and the pairwise rows have only one of them.
  for (const setUp of setUps) {
    for (const offload of OFFLOADS.slice(0, setUp.protocol === 'udp' && !setUp.isCombined ? 2 : 1)) {
      it(`${setUp.name}, ${offload}`, async ({ skip }) => {
        skip(setUp.unavailable !== undefined, setUp.unavailable)
        await running.setNetwork({ sourceFilter: 'no source filter', offload })
        await setUp.apply?.(running.lab, setUp.port, surroundingsOf(running))
        await repeatAfterStall(running.lab, () => compareClients(running.lab, setUp))
      })
    }
  }
}

function surroundingsOf(running: RunningCluster, row?: Row): Surroundings {
  const bound = row === undefined || row.bind === 'wildcard' ? [] : running.bound(BACKEND, row.bind)
  return {
    addresses: [...new Set([...running.bound(BACKEND, 'VIP'), ...bound])],
    atEntry: running.arrivingAt(ENTRY),
    daemonWrapper: running.daemonWrapper,
  }
}

async function expectServed(
  running: RunningCluster,
  { cluster, setUp, location, ownServer, sourceFilter, port }: Row,
): Promise<void> {
  const { lab } = running
  const { origin, sources } = running.locations[location]
  await untilEligible(lab, { protocol: setUp.protocol, port }, ownServer)
  await untilConverged(lab, [ENTRY, BACKEND])
  // A source filter drops the packets of a routed client to another node's address, with or without DPR.
  const hosts = sourceFilter === 'source filter' && location === 'routed client' ? [ENTRY] : [ENTRY, BACKEND]
  const addresses = hosts.flatMap((host) => running.arrivingAt(host))
  const answers = await Promise.all(addresses.map((address) => setUp.client(lab, address, port, origin)))
  const servers = ownServer === 'up' ? [ENTRY, BACKEND] : [BACKEND]
  // Only the eBPF datapath replaces the VIP as a program's source.
  const clients = location === 'program' && cluster.datapath === 'tun' ? [...sources, ...addresses] : sources
  const right = new Set(servers.flatMap((server) => clients.map((client) => `${server} ${client}`)))
  const wrong = answers.flatMap((answer, i) =>
    answer.split('; ').every((one) => right.has(one)) ? [] : `${addresses[i]}: ${answer}`,
  )
  expect(wrong).toEqual([])
  if (origin === undefined) unlessStalled(() => expect(answers.join()).not.toContain(`${ENTRY} `))
}

async function compareClients(lab: Lab, setUp: SetUp): Promise<void> {
  await untilEligible(lab, setUp)
  // A path MTU that an earlier row has learned would hide the loss of a first large datagram.
  await Promise.all(['client', BACKEND].map((node) => sh(lab, node, 'ip route flush cache; ip -6 route flush cache')))
  const [direct, redirected] = await Promise.all([answersAt(lab, BACKEND, setUp), answersAt(lab, ENTRY, setUp)])
  const expected = serviceAddressesOf(lab.host(BACKEND)).map((address) => `${BACKEND} ${clientAddress(address)}`)
  // After a stall, the entry node may serve any of a client's connections itself.
  const asBackend = (one: string): string => one.replace(new RegExp(`^${ENTRY} `, 'u'), `${BACKEND} `)
  const served = redirected.map((answer) => [...new Set(answer.split('; ').map(asBackend))].join('; '))
  expect({ direct, served }).toEqual({ direct: expected, served: expected })
  unlessStalled(() => expect(redirected).toEqual(expected))
}

async function startServers(running: RunningCluster, setUps: readonly SetUp[], rows: readonly Row[]): Promise<void> {
  const { lab } = running
  startProcess(lab, 'client', [...UDP_SERVER, 'peer', `0.0.0.0/${PEER_PORT}`, `::/${PEER_PORT}`])
  for (const host of [ENTRY, BACKEND]) {
    // Servers can bind to a VIP only after the daemon has added it.
    const isBindable = (listing: string): boolean =>
      running.bound(host, 'VIP').every((one) => listing.includes(` ${one}/`))
    await eventually(`addresses of ${host}`, () => sh(lab, host, 'ip -brief address'), isBindable)
    const sites = setUps.flatMap(({ nginx, port }) => nginx?.(lab, host, port) ?? [])
    const sockets = setUps.flatMap(({ udp, port }) => udp?.(lab, host).map((address) => `${address}/${port}`) ?? [])
    for (const { setUp, bind, ownServer, port, targetPort = port } of rows) {
      if (host === ENTRY && ownServer === 'stopped') continue
      const addresses = running.bound(host, bind)
      if (setUp.protocol === 'udp') sockets.push(...addresses.map((address) => `${address}/${targetPort}`))
      else sites.push(nginxSite(addresses.map((one) => `listen ${endpoint(one, targetPort)};`).join(' '), host))
    }
    // Both servers have the same files.
    startProcess(lab, host, nginxCommand(lab.paths(BACKEND).work, `nginx-${host}`, sites))
    startProcess(lab, host, [...UDP_SERVER, host, ...sockets])
    for (const { start, port } of setUps) await start?.(lab, host, port)
  }
}

/** Waits until the entry node may redirect the service to the backend node, and only a stopped server has a warning. */
async function untilEligible(
  lab: Lab,
  { protocol, port }: Pick<SetUp, 'protocol' | 'port'>,
  ownServer: Row['ownServer'] = 'up',
): Promise<void> {
  const service = new RegExp(`\\b${protocol}/${port}\\b`, 'u')
  const obstacles = async (): Promise<unknown[]> => {
    const [entry, backend, peers] = await Promise.all([lab.status(ENTRY), lab.status(BACKEND), lab.peers(ENTRY)])
    const peer = peers.find(({ name }) => name === BACKEND)
    const seen = peer?.services.find((one) => one.service === `${protocol}/${port}`)
    const about = ({ warnings }: typeof entry): string[] => warnings.filter((warning) => service.test(warning))
    const isStopped = entry.services?.some((one) => one.service === `${protocol}/${port}` && one.health !== 'healthy')
    return [
      ...about(backend),
      ...(ownServer === 'up' ? about(entry) : isStopped ? [] : [`${ENTRY} considers its server healthy`]),
      ...(peer?.status === 'alive' && seen?.health === 'healthy' ? [] : [peer]),
    ]
  }
  await eventually('obstacles to redirecting', obstacles, (found) => found.length === 0, { everyMs: 200 })
}

/** What clients of a host's IPv4 and IPv6 addresses get. */
function answersAt(lab: Lab, host: string, { client, port }: SetUp): Promise<string[]> {
  return Promise.all(serviceAddressesOf(lab.host(host)).map((address) => client(lab, address, port)))
}
