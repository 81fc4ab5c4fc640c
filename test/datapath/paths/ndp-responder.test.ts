import { describe, expect, it } from 'vitest'
import { formatMac, parseMac } from '../../../system/ip/bytes.ts'
import { formatIpv6, parseIpv6 } from '../../../system/ip/ip-text.ts'
import { ipv6Number } from '../../../system/ip/ipv6-number.ts'
import {
  ADVERTISEMENT,
  advertisementTo,
  parseNd,
  SOLICITATION,
  solicitation,
  unsolicitedAdvertisement,
} from '../../../datapath/packet/nd.ts'
import { Pacer } from '../../../datapath/paths/pacer.ts'
import { groupsOf, NdpResponder } from '../../../datapath/paths/ndp-responder.ts'

const MAC = parseMac('02:00:00:00:00:01')
const OTHER = parseMac('02:00:00:00:00:02')
const CLIENT = parseMac('02:00:00:00:00:09')
const bytes = (text: string) => parseIpv6(text)!
const P = bytes('2001:db8::65')
const Q = bytes('2001:db8::66')
const OF_CLIENT = bytes('2001:db8::9')
const GATEWAY = bytes('fe80::1')
const SCHEDULE = { scheduleMs: [0, 200, 1_000, 3_000], everyMs: 5_000 }

function announcing(...addresses: Uint8Array[]): Pacer & Pick<NdpResponder, 'receive'> {
  const pacer = new Pacer(SCHEDULE, (vip, asks) => responder.announcement(vip, asks ? [GATEWAY] : []))
  const responder: NdpResponder = new NdpResponder({ mac: MAC, otherMacs: [OTHER] }, pacer)
  responder.addresses = new Map(addresses.map((address) => [ipv6Number(address, 0), address]))
  pacer.update(new Set(responder.addresses.keys()), 0)
  return Object.assign(pacer, { receive: responder.receive.bind(responder) })
}

/** Frame as "type target from source at MAC". */
function told(frame: Uint8Array): string {
  const { type, target, source, mac } = parseNd(frame)!
  return `${type} ${formatIpv6(target)} from ${source === undefined ? 'nobody' : formatIpv6(source)} at ${formatMac(mac)}`
}

describe('NDP announcements of IPv6 VIPs', () => {
  it('advertises at 0, 0.2, 1 and 3 s, then every 5 s; the initial announcements also solicit the gateways', () => {
    const responder = announcing(P)
    const times: number[] = []
    const asked: number[] = []
    for (let now = 0; now <= 20_000; now += 50) {
      const dueMs = responder.nextMs
      const frames = responder.due(now).map(told)
      expect(dueMs <= now, 'the engine sleeps until then').toBe(frames.length > 0)
      if (frames.length === 0) continue
      times.push(now)
      expect(frames[0]).toBe(`${ADVERTISEMENT} 2001:db8::65 from 2001:db8::65 at 02:00:00:00:00:01`)
      if (frames.length > 1) asked.push(now)
      expect(frames.slice(1)).toEqual(
        frames.length > 1 ? [`${SOLICITATION} fe80::1 from 2001:db8::65 at 02:00:00:00:00:01`] : [],
      )
    }
    expect(times).toEqual([0, 200, 1_000, 3_000, 8_000, 13_000, 18_000])
    expect(asked).toEqual([0, 200, 1_000, 3_000])
  })

  const asks = (target: Uint8Array, source: Uint8Array | undefined = OF_CLIENT, mac = CLIENT) =>
    solicitation(mac, source, target)
  const claims = (address: Uint8Array, mac = CLIENT) => unsolicitedAdvertisement(mac, address)
  it.each<[string, Uint8Array, Uint8Array | undefined, boolean]>([
    ['a solicitation for the VIP', asks(P), advertisementTo(parseNd(asks(P))!, MAC, P), false],
    ['a solicitation for another address', asks(Q), undefined, false],
    [
      'duplicate address detection for the VIP',
      solicitation(CLIENT, undefined, P),
      unsolicitedAdvertisement(MAC, P),
      false,
    ],
    ['an advertisement for the VIP', claims(P), unsolicitedAdvertisement(MAC, P), true],
    ['a solicitation from the VIP', asks(OF_CLIENT, P), unsolicitedAdvertisement(MAC, P), true],
    ['an advertisement for another address', claims(Q), undefined, false],
    ['an advertisement for the VIP from another interface of this host', claims(P, OTHER), undefined, false],
    ['our own solicitation, looped back', asks(GATEWAY, P, MAC), undefined, false],
    ['half a frame', asks(P).subarray(0, 60), undefined, false],
  ])('"%s"', (_name, frame, answer, conflict) => {
    expect(announcing(P).receive(frame, 0)).toEqual({
      ...(answer !== undefined && { answer }),
      ...(conflict && { conflict: { address: ipv6Number(P, 0), mac: CLIENT } }),
    })
  })

  it('defends against a conflicting host once per ten seconds, and reports every conflict', () => {
    const responder = announcing(P)
    const defended: number[] = []
    for (let now = 0; now <= 25_000; now += 500) {
      const { answer, conflict } = responder.receive(claims(P), now)
      expect(conflict?.mac).toEqual(CLIENT)
      if (answer !== undefined) defended.push(now)
    }
    expect(defended).toEqual([0, 10_000, 20_000])
  })

  it('compares full addresses, not only their numbers', () => {
    const responder = new NdpResponder({ mac: MAC, otherMacs: [] }, announcing())
    responder.addresses = new Map([[ipv6Number(Q, 0), P]])
    expect(responder.receive(asks(Q), 0).answer).toBeUndefined()
  })

  it('restarts the schedule after an interruption, except for removed VIPs', () => {
    const responder = announcing(P, Q)
    expect(responder.due(0)).toHaveLength(4)
    expect(responder.due(100)).toEqual([])
    responder.restart(100)
    expect(responder.due(100)).toHaveLength(4)
    responder.update(new Set(), 200)
    expect([responder.due(9_000), responder.nextMs]).toEqual([[], Infinity])
  })

  it('does not answer for a removed VIP', () => {
    const responder = new NdpResponder({ mac: MAC, otherMacs: [] }, announcing(P))
    expect(responder.receive(asks(P), 0)).toEqual({})
  })

  it('addresses with the same suffix share a multicast group', () => {
    const groups = groupsOf([P, Q, bytes('2001:db8:1::65')])
    expect(groups.map((group) => formatIpv6(group))).toEqual(['ff02::1:ff00:65', 'ff02::1:ff00:66'])
  })
})
