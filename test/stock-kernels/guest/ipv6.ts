/**
 * Configures an IPv6 VIP on one host without a cluster. The kernel must accept the sysctls, filters and tables, and a
 * neighbor must resolve the VIP.
 *
 *     VM: eth6 ──── far6 in a namespace: the neighbor
 */
import assert from 'node:assert/strict'
import { execFileSync } from 'node:child_process'
import { mkdtempSync } from 'node:fs'
import { sharedCounters, sharedCountersBuffer } from '../../../datapath/counters.ts'
import { createHostSetup } from '../../../datapath/host/host-setup.ts'
import { boottimeMs, close, interfaceIndex } from '../../../system/linux/libc.ts'
import { parseMac } from '../../../system/ip/bytes.ts'
import { ipNumber, parseIpv4, parseIpv6 } from '../../../system/ip/ip-text.ts'
import { ResponderLinks } from '../../../datapath/tun/responder-links.ts'
import { openTap } from '../../../datapath/tun/tap.ts'
import { untilPasses } from '../../patience.ts'

const P = '2001:db8:6::65'
const MAC = '02:00:00:00:06:01'
const DEVICE = 'dpr6'

const sh = (script: string) => execFileSync('sh', ['-c', script], { encoding: 'utf8' })
const state = () =>
  sh(
    'ip -o address show dev lo; nft list tables; tc filter show dev eth6 ingress; cat /proc/sys/net/ipv6/conf/eth6/use_oif_addrs_only',
  )

export async function publishIpv6(): Promise<void> {
  sh(`ip netns add neighbour6; ip link add eth6 address ${MAC} type veth peer name far6 netns neighbour6
    ip link set eth6 up; ip -n neighbour6 link set far6 up; ip -n neighbour6 address add 2001:db8:6::9/64 dev far6 nodad`)
  const before = state()
  const tap = openTap(DEVICE, { seed: 0, workers: 1 })
  const log = { info: () => undefined, warn: () => undefined }
  const setup = createHostSetup({ runtimeDirectory: mkdtempSync('/tmp/ipv6-'), device: DEVICE, log })
  const links = new ResponderLinks(
    { scheduleMs: [0], everyMs: 60_000 },
    sharedCounters(sharedCountersBuffer()).values,
    {
      write: (_number, bytes, at) => bytes.set(parseIpv6(P)!, at) === undefined,
    },
  )
  try {
    const own = { name: 'eth6', ifindex: interfaceIndex('eth6'), mac: MAC, address: '192.0.2.1' }
    const plan = { device: DEVICE, interfaces: [own], vips: [P], clamps: [{ address: P, mss: 1_420 }] }
    await setup.prepare(plan)
    await setup.deviceReady()
    await setup.steer(plan)
    links.set([{ ...own, mac: parseMac(MAC), address: parseIpv4(own.address) }], boottimeMs())
    const announced = new Set([ipNumber(P)])
    await untilPasses(() => {
      links.announce(announced, false, boottimeMs())
      for (let i = 0; i < links.count; i++) links.answer(i, true, boottimeMs())
      // Any packet makes the neighbour ask.
      const known = sh(
        `ip netns exec neighbour6 sh -c 'busybox ping -6 -c 1 -W 1 ${P} >&2 || true; ip neigh show ${P}'`,
      )
      assert.ok(known.includes(MAC), `the neighbour knows: ${known}`)
    })
  } finally {
    links.close()
    await setup.undo()
    for (const fd of tap.fds) close(fd)
  }
  assert.equal(state(), before)
  sh('ip link del eth6; ip netns del neighbour6')
}
