/**
 * NAT mode with real servers. h1 owns the only VIP and serves nothing. h2 is on the same segment, and h3 and h4 are
 * behind a router. Covers the packets on the wire, links with a smaller MTU, and a peer in another mode.
 */
import { readFileSync, writeFileSync } from 'node:fs'
import { randomBytes } from 'node:crypto'
import { join } from 'node:path'
import { afterAll, beforeAll, describe, expect, it, onTestFinished } from 'vitest'
import { put16, put32 } from '../../system/ip/bytes.ts'
import type { Lab } from '../../lab/lab.ts'
import { CLIENT_ADDRESS } from '../../lab/spec.ts'
import { labDown, labUp } from '../../lab/up.ts'
import { parseIpv4 } from '../../system/ip/ip-text.ts'
import { answersDns, dnsmasq, ask, hostOf, WHO } from './dns-server.ts'
import { DropWatch } from './drops.ts'
import { untilConverged, sh, startNode, steers, writeConfig } from './hosts.ts'
import { countNames, download, NGINX_SERVER, serverFile, sha256, upload } from './nginx.ts'
import { capture, checksum, destination, hex, source } from './pcap.ts'
import { repeatAfterStall, unlessStalled } from './repeat-after-stall.ts'
import { eventually, untilPasses } from '../patience.ts'
import { temporaryDirectory } from '../temporary.ts'

const name = `nat${process.pid}`
const directory = temporaryDirectory('nat')
const P = '10.1.0.101'
const DESTINATIONS = ['h2', 'h3', 'h4']
const SERVICES = [
  { protocol: 'tcp', port: 80 },
  { protocol: 'udp', port: 53 },
  { protocol: 'udp', port: 7 },
]
/** Server that says what it got, from the address that was asked; it is there for datagrams that come in fragments. */
const DIGEST = `
const { createHash } = require("node:crypto")
const socket = require("node:dgram").createSocket("udp4")
socket.on("message", (bytes, { address, port }) =>
  socket.send(process.env.DPR_HOST + " " + createHash("sha256").update(bytes).digest("hex"), port, address))
socket.bind(7, "${P}")`
const SERVER = [
  dnsmasq(`--txt-record=${WHO},$DPR_HOST`),
  `until ${process.execPath} -e '${DIGEST}' 2>/dev/null; do sleep 0.1; done &`,
  NGINX_SERVER,
].join('\n')

let lab: Lab
let dropped: DropWatch

beforeAll(async () => {
  const overrides = Object.fromEntries(['h1', ...DESTINATIONS].map((host) => [host, { services: SERVICES }]))
  lab = await labUp({ name, policy: 'router', addressing: 'nat', server: SERVER, overrides })
  expect(lab.hosts.map(({ published }) => published)).toEqual([[P], [], [], []])
  await served(DESTINATIONS)
  await answersDns(lab)
  dropped = await DropWatch.begin(lab)
})
afterAll(() => labDown(name))

/** Waits until exactly these hosts answer. */
async function served(hosts: readonly string[]): Promise<void> {
  await eventually(
    'hosts that answer',
    async () => Object.keys(await countNames(lab, P, 6)).toSorted(),
    (names) => names.join() === hosts.join(),
  )
}

async function noDrops(): Promise<void> {
  for (const { name: host } of lab.hosts) expect(await dropped.since(host), host).toEqual([])
}

function transportChecksum(ip: Uint8Array): number {
  const pseudo = ip.slice(12, 20)
  return checksum(ip.subarray(20), (~checksum(pseudo) & 0xffff) + ip[9]! + ip.length - 20)
}

/** Packet with another destination, one hop on, all checksums made anew. TCP without IP options. */
function redirected(packet: Uint8Array, to: string): Uint8Array {
  const out = packet.slice()
  out[8] = out[8]! - 1
  put32(out, 16, parseIpv4(to))
  put16(out, 10, 0)
  put16(out, 10, checksum(out.subarray(0, 20)))
  put16(out, 36, 0)
  put16(out, 36, transportChecksum(out))
  return out
}

describe('on the wire', () => {
  it('the destination is rewritten with valid checksums, and replies go directly from the backend with the VIP as source', () =>
    repeatAfterStall(lab, async () => {
      // Checksums must be complete from the start, or a capture shows what the sender left to its device.
      await sh(lab, 'client', 'ethtool -K eth0 tx off')
      onTestFinished(async () => void (await sh(lab, 'client', 'ethtool -K eth0 tx on')))
      const stop = await capture(lab, 'h1', join(directory, 'h1.pcap'), 'tcp port 80')
      const servers = await Promise.all(
        DESTINATIONS.map(async (host) => ({
          host,
          end: await capture(lab, host, join(directory, host), 'tcp port 80'),
        })),
      )
      const names = await countNames(lab, P, 30)
      let passed = ''
      await eventually(
        'the last packets',
        async () => {
          const before = passed
          passed = JSON.stringify((await lab.status('h1')).packets)
          return passed === before
        },
        (isAtRest) => isAtRest,
      )
      const frames = await stop()
      // A node that served locally after a stall would also break the comparisons below.
      unlessStalled(() => expect(Object.keys(names).toSorted()).toEqual(DESTINATIONS))
      const { mac } = lab.host('h1')
      const arrived = frames.filter((frame) => frame.destinationMac === mac && destination(frame) === P)
      const left = frames.filter((frame) => frame.sourceMac === mac)
      expect(left.length).toBe(arrived.length)
      expect(
        frames.filter((frame) => source(frame) === P),
        'no reply passes the rewriter',
      ).toEqual([])
      const wanted = (to: string) => new Set(arrived.map(({ ip }) => hex(redirected(ip, to))))
      for (const { host, end } of servers) {
        const { address, mac: its } = lab.host(host)
        const toIt = left.filter((frame) => destination(frame) === address)
        expect(toIt.length, host).toBeGreaterThan(10 * 4)
        const right = wanted(address)
        for (const frame of toIt) {
          expect(right.has(hex(frame.ip)), `one hop on: ${hex(frame.ip)}`).toBe(true)
          expect(frame.destinationMac === its).toBe(host === 'h2')
        }
        const replies = (await end()).filter((frame) => destination(frame) === CLIENT_ADDRESS)
        expect(replies.length, host).toBeGreaterThan(10 * 3)
        expect(new Set(replies.map(source)), host).toEqual(new Set([P]))
      }
    }))

  it('a keep-alive connection stays on its backend', async () => {
    const urls = Array.from({ length: 40 }, () => `http://${P}/`).join(' ')
    const out = await sh(lab, 'client', `curl -sS -m 20 -w '%{num_connects} ' ${urls}`)
    expect(out.match(/[01](?= )/g)?.filter((connects) => connects === '1')).toHaveLength(1)
    expect(new Set(out.match(/h\d/g)).size).toBe(1)
  })

  it('a 10 MB upload and a 10 MB download arrive intact for each backend', async () => {
    const path = join(directory, 'up')
    writeFileSync(path, randomBytes(10 * 1024 * 1024))
    const digest = sha256(readFileSync(path))
    const left = new Set(DESTINATIONS)
    for (let round = 0; round < 9 && left.size > 0; round++) {
      const host = await upload(lab, P, path, `up-${round}`)
      expect(sha256(serverFile(lab, host, `up-${round}`)), host).toBe(digest)
      left.delete(host)
    }
    expect([...left]).toEqual([])
    for (let i = 0; i < 3; i++) {
      const { host, sha256: got } = await download(lab, P)
      expect(got, host).toBe(sha256(serverFile(lab, host, 'down')))
    }
    const [h1, h2] = [await lab.status('h1'), await lab.status('h2')]
    expect(h1.packets).toMatchObject({ mac: 0, ipip: 0 })
    expect(h2.packets.restored).toBeGreaterThan(100)
    await noDrops()
  })

  it('UDP: queries reach a DNS server, and responses come from the VIP', () =>
    repeatAfterStall(lab, async () => {
      const answers = await ask(
        lab,
        P,
        WHO,
        Array.from({ length: 30 }, (_, i) => 20_000 + i),
      )
      expect(new Set(answers.map(({ from }) => from))).toEqual(new Set([`${P}:53`]))
      unlessStalled(() => expect(new Set(answers.map(hostOf))).toEqual(new Set(DESTINATIONS)))
    }))

  it('fragmented datagrams arrive intact, even with a very short last fragment', () =>
    repeatAfterStall(lab, async () => {
      const script = `
      const { createSocket } = require('node:dgram'), { createHash } = require('node:crypto')
      const lengths = [20_000, ...[1, 2, 3].map((last) => 13 * 1_480 + last - 8)]
      const one = (port, length) => new Promise((resolve, reject) => {
        const socket = createSocket('udp4'), bytes = require('node:crypto').randomBytes(length)
        const sum = createHash('sha256').update(bytes).digest('hex')
        setTimeout(() => reject(new Error('no answer to ' + length + ' bytes')), 60_000).unref()
        socket.on('message', (said) => { socket.close(); const [host, got] = said.toString().split(' '); resolve(got === sum && host) })
        socket.bind(port, () => socket.send(bytes, 7, '${P}'))
      })
      const all = Array.from({ length: 24 }, (_, i) => one(30_001 + i, lengths[i >> 2 & 3]))
      Promise.all(all).then((answers) => console.log(JSON.stringify(answers)))`
      const { stdout, stderr } = await lab.exec('client', [process.execPath, '-e', script])
      expect(stderr).toBe('')
      const hosts = JSON.parse(stdout) as (string | false)[]
      expect(hosts).not.toContain(false)
      await noDrops()
      unlessStalled(() => expect(new Set(hosts)).toEqual(new Set(DESTINATIONS)))
    }))

  it('non-service traffic to a node IP reaches the host, which refuses closed ports, even for fragments', async () => {
    const script = `
      const socket = require('node:dgram').createSocket('udp4')
      socket.on('error', ({ code }) => { console.log(code); socket.close() })
      socket.connect(9, process.argv[1], () => socket.send(Buffer.alloc(Number(process.argv[2]))))
      setTimeout(() => process.exit(1), 60_000).unref()`
    for (const host of DESTINATIONS) {
      for (const bytes of ['10', '4000']) {
        const { stdout } = await lab.exec('client', [process.execPath, '-e', script, lab.host(host).address, bytes])
        expect(stdout.trim(), `${bytes} bytes to ${host}`).toBe('ECONNREFUSED')
      }
    }
  })

  it('status shows the forwarding mode and its packet count', async () => {
    const text = await sh(lab, 'h1', 'dpr status')
    expect(text).toMatch(/path to h2 +nat, \d+\.\d\d ms \(addressing: nat\)/u)
    expect(text).toMatch(/path to h3 +nat, \d+\.\d\d ms, MTU 1500 \(addressing: nat\)/u)
    expect(text).toMatch(/packets .* \d+ by nat, /u)
    expect(await sh(lab, 'h1', 'dpr peers')).toMatch(/h4 .* nat /u)
    expect(
      (await lab.exec('h2', ['nft', 'list', 'ruleset'])).stdout,
      'nothing grows, so nothing is clamped',
    ).not.toContain('maxseg')
  })
})

describe('a link with a smaller MTU', () => {
  it('between router and backend: probes detect it, the client learns the path MTU, and an upload succeeds', async () => {
    await sh(lab, 'router', 'ip link set lan-b mtu 1400')
    onTestFinished(async () => void (await sh(lab, 'router', 'ip link set lan-b mtu 1500')))
    const path = join(directory, 'small')
    writeFileSync(path, randomBytes(3_000_000))
    const hosts = new Set<string>()
    for (let i = 0; i < 9 && hosts.size < DESTINATIONS.length; i++) {
      // The client would remember what it was told about one destination for all of them: they share an address.
      await sh(lab, 'client', 'ip route flush cache')
      const host = await upload(lab, P, path, `small-${i}`)
      expect(sha256(serverFile(lab, host, `small-${i}`)), host).toBe(sha256(readFileSync(path)))
      hosts.add(host)
    }
    expect(hosts).toEqual(new Set(DESTINATIONS))
    const { paths, events, drops } = await lab.status('h1')
    expect(paths.map(({ tunnelMtu }) => tunnelMtu)).toEqual([null, 1_400, 1_400])
    expect(events['icmpSent']).toBeGreaterThan(0)
    expect(drops['mtu-exceeded']).toBeGreaterThan(0)
  })

  it("toward the client: the router's ICMP error to the VIP reaches the backend that sent the oversized packet", async () => {
    await sh(lab, 'router', 'ip link set client mtu 1300')
    onTestFinished(async () => void (await sh(lab, 'router', 'ip link set client mtu 1500')))
    const hosts = new Set<string>()
    for (let i = 0; i < 9 && hosts.size < DESTINATIONS.length; i++) {
      const { host, sha256: got } = await download(lab, P)
      expect(got, host).toBe(sha256(serverFile(lab, host, 'down')))
      hosts.add(host)
    }
    for (const host of DESTINATIONS) {
      expect(await sh(lab, host, `ip route get ${CLIENT_ADDRESS} from ${P}`), host).toContain('mtu 1300')
      await sh(lab, host, 'ip route flush cache')
    }
  })
})

describe('other configurations', () => {
  it('a peer with a different addressing mode exchanges no flows, and both sides warn', async () => {
    const config = writeConfig(lab, 'h4', join(directory, 'auto.yaml'), { addressing: 'auto' })
    await lab.killDaemon('h4', 'SIGTERM')
    const daemon = startNode(lab, 'h4', { config })
    await steers(lab, 'h4', daemon)
    await untilConverged(lab, ['h1', ...DESTINATIONS])
    await served(['h2', 'h3'])
    await untilPasses(async () => {
      const [here, there] = [await lab.status('h1'), await lab.status('h4')]
      expect(here.warnings).toContain(
        'h4 lacks addressing: nat, which this node has; no connections are redirected between it and this node',
      )
      expect(there.warnings).toContain(
        'h1, h2, h3 have addressing: nat, but this node has addressing: auto; no connections are redirected between them and this node',
      )
    })
    expect(await sh(lab, 'h1', 'dpr status')).toMatch(/path to h4 +closed \(the peer does not use addressing: nat\)/u)
    daemon.kill('SIGTERM')
    await daemon.ended
  })
})
