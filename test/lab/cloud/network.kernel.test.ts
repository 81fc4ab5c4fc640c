/** The emulated cloud's network, without DPR daemons. Datagrams between plain sockets show what the router does. */
import { createSocket, type Socket } from 'node:dgram'
import { once } from 'node:events'
import { describe, expect, it, onTestFinished } from 'vitest'
import { startCloud } from '../../../lab/cloud/cloud.ts'
import { withinNamespace } from '../../../lab/cloud/namespace.ts'
import { CloudNetwork, moveSteps, type CloudNetworkOptions } from '../../../lab/cloud/network.ts'
import { API_ADDRESS, PUBLIC_CLIENT_ADDRESS as CLIENT } from '../../../lab/cloud/rules.ts'
import type { Lab } from '../../../lab/lab.ts'
import { powerOff } from '../../../lab/power.ts'
import { blockOfOne, CLIENT_ADDRESS, CLIENT_ADDRESS_IPV6 } from '../../../lab/spec.ts'
import { sh } from '../../integration/hosts.ts'
import { eventually } from '../../patience.ts'
import { bareLab } from '../labs.ts'

const FLOATING = '203.0.113.10'
const FLOATING6 = '2001:db8:f::1'
const PORT = 9000
const NODES = ['client', 'router', 'h1', 'h2', 'h3']

interface Bench {
  lab: Lab
  network: CloudNetwork
  /** Sends a datagram. Returns its arrivals, each as `NODE: SOURCE > DESTINATION`. */
  send: (node: string, source: string, destination: string) => Promise<string[]>
}

async function bench(options: Partial<CloudNetworkOptions>): Promise<Bench> {
  const lab = await bareLab({ network: 'provider', family: 'both', segments: 1, hostsPerSegment: 3, servers: false })
  const addresses = [FLOATING, FLOATING6].map((address) => ({ address, server: 'h1' }))
  const network = await CloudNetwork.start(lab, { delivery: 'routed', addresses, behavior: { moveMs: 0 }, ...options })
  onTestFinished(() => network.close())
  const sockets = new Map<string, Socket>()
  let arrivals: string[] = []
  for (const node of NODES) {
    if (node.startsWith('h')) {
      // A new link may miss the first neighbor solicitation, so resolve the neighbors with a connection.
      await sh(lab, node, `curl -s http://[${CLIENT_ADDRESS_IPV6}]/ || [ $? = 7 ]`)
      // A host accepts its own hairpinned packets only with accept_local.
      const setUp = addresses.map(({ address }) => `ip address add ${blockOfOne(address)} dev lo nodad`)
      await sh(lab, node, [...setUp, 'sysctl -qw net.ipv4.conf.all.accept_local=1'].join('\n'))
    }
    const listed = await sh(lab, node, 'ip -o address show scope global')
    for (const [, address] of listed.matchAll(/inet6? ([^/]+)/gu)) {
      const type = address!.includes(':') ? 'udp6' : 'udp4'
      // Without an asynchronous lookup, bind creates the socket before it returns.
      const socket = createSocket({ type, lookup: (name, _family, done) => done(null, name, 0) })
      onTestFinished(() => void socket.close())
      socket.on('message', (_message, from) => arrivals.push(`${node}: ${from.address} > ${address}`))
      const listening = once(socket, 'listening')
      withinNamespace(lab.namespace(node), () => socket.bind(PORT, address))
      await listening
      sockets.set(`${node} ${address}`, socket)
    }
  }
  // A datagram has crossed all veth pairs before the router refuses a later connection (curl's exit code 7).
  const roundTrip = (node: string) => sh(lab, node, `curl -s http://${API_ADDRESS}/ || [ $? = 7 ]`)
  return {
    lab,
    network,
    async send(node, source, destination) {
      arrivals = []
      await new Promise((resolve) => sockets.get(`${node} ${source}`)!.send('x', PORT, destination, resolve))
      await roundTrip(node)
      return arrivals
    },
  }
}

describe('a routed floating IP', () => {
  it.each([
    [FLOATING, CLIENT],
    [FLOATING6, CLIENT_ADDRESS_IPV6],
  ])('%s arrives unchanged, and only its server may send from it', async (address, client) => {
    const { network, send } = await bench({})
    expect(await send('client', client, address)).toEqual([`h1: ${client} > ${address}`])
    expect(await send('h1', address, client)).toEqual([`client: ${address} > ${client}`])
    expect(await send('h2', address, client)).toEqual([])

    await network.bind(address, { sender: 'h2' })
    expect(await send('client', client, address)).toEqual([`h1: ${client} > ${address}`])
    expect(await send('h1', address, client)).toEqual([])
    expect(await send('h2', address, client)).toEqual([`client: ${address} > ${client}`])

    await network.move(address, 'h3')
    expect(await send('client', client, address)).toEqual([`h3: ${client} > ${address}`])
    expect(await send('h2', address, client)).toEqual([])

    await network.move(address, undefined)
    expect(await send('client', client, address)).toEqual([])
    expect(await send('h3', address, client)).toEqual([])
  })
})

describe('a translated floating IP', () => {
  it.each([
    ['anchor', '10.19.0.1', '10.19.0.2'],
    ['node-ip', '10.1.0.1', '10.1.0.2'],
  ] as const)('with delivery %s, is translated in both directions for its server only', async (delivery, one, two) => {
    const { network, send } = await bench({ delivery })
    expect(await send('client', CLIENT, FLOATING)).toEqual([`h1: ${CLIENT} > ${one}`])
    expect(await send('h1', one, CLIENT)).toEqual([`client: ${FLOATING} > ${CLIENT}`])
    expect(await send('h1', FLOATING, CLIENT)).toEqual([])
    expect(await send('h2', two, CLIENT)).toEqual([])
    expect(await send('h1', '10.1.0.1', CLIENT_ADDRESS)).toEqual([`client: 10.1.0.1 > ${CLIENT_ADDRESS}`])
    expect(await send('h1', '10.1.0.1', '10.1.0.2')).toEqual(['h2: 10.1.0.1 > 10.1.0.2'])

    await network.move(FLOATING, 'h2')
    expect(await send('client', CLIENT, FLOATING)).toEqual([`h2: ${CLIENT} > ${two}`])
    expect(await send('h2', two, CLIENT)).toEqual([`client: ${FLOATING} > ${CLIENT}`])
    expect(await send('h1', one, CLIENT)).toEqual([])
  })
})

it.each([
  ['routed', true, [`h1: 10.1.0.2 > ${FLOATING}`]],
  ['anchor', true, ['h1: 10.1.0.2 > 10.19.0.1']],
  ['node-ip', true, ['h1: 198.51.100.102 > 10.1.0.1']],
  ['routed', false, []],
] as const)('delivery %s, hairpin %s: a packet from a host to a floating IP', async (delivery, hairpin, arrivals) => {
  const { lab, send } = await bench({ delivery, hairpin })
  await sh(lab, 'h2', `ip address del ${FLOATING}/32 dev lo`)
  expect(await send('h2', '10.1.0.2', FLOATING)).toEqual(arrivals)
})

it('separates hosts in a partition, while both sides reach the API and the client', async () => {
  const { network, send } = await bench({})
  await network.partition(['h1'])
  expect(await send('h1', '10.1.0.1', '10.1.0.2')).toEqual([])
  expect(await send('h2', '10.1.0.2', '10.1.0.1')).toEqual([])
  expect(await send('h2', '10.1.0.2', '10.1.0.3')).toEqual(['h3: 10.1.0.2 > 10.1.0.3'])
  for (const i of [1, 2]) {
    expect(await send(`h${i}`, `10.1.0.${i}`, API_ADDRESS)).toEqual([`router: 10.1.0.${i} > ${API_ADDRESS}`])
    expect(await send('client', CLIENT, `10.1.0.${i}`)).toEqual([`h${i}: ${CLIENT} > 10.1.0.${i}`])
  }
  await network.partition([])
  expect(await send('h1', '10.1.0.1', '10.1.0.2')).toEqual(['h2: 10.1.0.1 > 10.1.0.2'])
})

it('answers ARP and NDP for a host without power', async () => {
  const { lab } = await bench({})
  await powerOff(lab, 'h1')
  for (const address of ['10.1.0.1', '2001:db8:0:1::1']) {
    await sh(lab, 'h2', `ip neighbour replace ${address} dev eth0 use`)
    const entry = () => sh(lab, 'h2', `ip neighbour show ${address}`)
    expect(await eventually('the neighbour entry', entry, (text) => /lladdr|FAILED/u.test(text))).toContain('lladdr')
  }
})

it('keeps an address on the old server while moves are held, and then applies the delay', async () => {
  const { network, send } = await bench({ behavior: { moveMs: 300 } })
  const release = network.holdMoves()
  const moved = network.move(FLOATING, 'h2')
  expect(await send('client', CLIENT, FLOATING)).toEqual([`h1: ${CLIENT} > ${FLOATING}`])
  const releasedMs = Date.now()
  release()
  await moved
  expect(network.moves[0]!.finishedMs! - releasedMs).toBeGreaterThan(250)
  expect(await send('client', CLIENT, FLOATING)).toEqual([`h2: ${CLIENT} > ${FLOATING}`])
})

it('lets a host move an address through the API with the hook', async () => {
  const lab = await bareLab({ network: 'provider', segments: 1, hostsPerSegment: 2, servers: false })
  const cloud = await startCloud(lab, { name: 'hook', addresses: [{ address: FLOATING }], behavior: { moveMs: 100 } })
  onTestFinished(() => cloud.close())
  const { hook } = cloud.settings('h2', [FLOATING])
  expect(await sh(lab, 'h2', `${hook} current ${FLOATING}`)).toBe('\n')
  await sh(lab, 'h2', `${hook} assign ${FLOATING} h2`)
  expect(cloud.network.receiverOf(FLOATING)).toBe('h2')
  expect(await sh(lab, 'h1', `${hook} current ${FLOATING}`)).toBe('h2\n')
  cloud.api.setFault('outage')
  await expect(sh(lab, 'h1', `${hook} current ${FLOATING}`)).rejects.toThrow('HTTP 503')
})

it.each([
  ['before', { sender: 'h2' }],
  ['after', { receiver: 'h2' }],
] as const)('plans a blackout, and switches the source filter %s the routing', (order, half) => {
  expect(moveSteps({ moveMs: 6_000, blackoutMs: 2_000, filter: { order, skewMs: 500 } }, 'h2')).toStrictEqual([
    { atMs: 3_500, change: { receiver: undefined, sender: undefined } },
    { atMs: 5_500, change: half },
    { atMs: 6_000, change: { receiver: 'h2', sender: 'h2' } },
  ])
})
