/** The simulated TCP against a scripted peer: the RST rules of RFC 5961 and RFC 9293, and Linux's backoff. */
import { expect, it } from 'vitest'
import { TCP_ACK, TCP_RST, TCP_SYN } from '../../../datapath/packet/ip-view.ts'
import { VirtualClock } from '../../../lab/simulate/virtual-clock.ts'
import { Tcp, type TcpEnd } from '../../../lab/world/machine/tcp.ts'
import { NO_DATA, type Segment, segmentOf, tcpFrame } from '../../../lab/world/network/frames.ts'

/** The peer's next sequence number. The window wraps around. */
const NEXT = 2 ** 32 - 10
const CHALLENGE = { flags: TCP_ACK, sequence: 1, ack: NEXT }

/** Returns a socket whose SYN has the sequence number 0. */
function socketIn(state: 'syn-sent' | 'established' | 'closed') {
  const clock = new VirtualClock()
  const sent: (Segment & { atMs: number })[] = []
  const ends: TcpEnd[] = []
  const tcp = new Tcp({
    send: (frame) => sent.push({ ...segmentOf(frame), atMs: clock.now() }),
    mayReset: () => true,
    now: () => clock.now(),
    after: (ms, task) => clock.schedule(clock.now() + ms, task),
    random: () => 0,
  })
  const receive = (flags: number, offset: number, ack = 1): void =>
    tcp.receive(
      tcpFrame(
        { local: 2, localPort: 80, remote: 1, remotePort: 999 },
        { flags, sequence: (NEXT + offset) >>> 0, ack, data: NO_DATA },
      ),
    )
  const socket = tcp.connect({ local: 1, localPort: 999, remote: 2, remotePort: 80 })
  if (state === 'established') receive(TCP_SYN | TCP_ACK, -1)
  if (state === 'closed') socket.abort()
  socket.onEnd = (how) => ends.push(how)
  sent.length = 0
  return { clock, socket, sent, ends, receive }
}

it.each([
  ['established', 'an exact RST resets', TCP_RST, 0, 0, [], ['reset']],
  ['established', 'a RST in the window is challenged', TCP_RST, 100, 0, [CHALLENGE], []],
  ['established', 'a RST before the window is ignored', TCP_RST, -1, 0, [], []],
  ['established', 'a RST beyond the window is ignored', TCP_RST, 70_000, 0, [], []],
  ['established', 'a SYN is challenged', TCP_SYN, 0, 0, [CHALLENGE], []],
  ['established', 'an ACK outside the window is challenged', TCP_ACK, -5, 1, [CHALLENGE], []],
  ['established', 'an ACK of unsent data is challenged', TCP_ACK, 0, 9, [CHALLENGE], []],
  ['syn-sent', 'a RST that acknowledges the SYN refuses', TCP_RST | TCP_ACK, 0, 1, [], ['refused']],
  ['syn-sent', 'another RST is ignored', TCP_RST | TCP_ACK, 0, 9, [], []],
  ['syn-sent', 'a wrong ACK gets a RST', TCP_ACK, 0, 9, [{ flags: TCP_RST, sequence: 9 }], []],
  ['closed', 'an ACK gets a RST', TCP_ACK, 0, 9, [{ flags: TCP_RST, sequence: 9 }], []],
  ['closed', 'a SYN is refused', TCP_SYN, 0, 0, [{ flags: TCP_RST | TCP_ACK, ack: NEXT + 1 }], []],
  ['closed', 'a RST is ignored', TCP_RST, 0, 0, [], []],
] as const)('%s: %s', (state, _, flags, offset, ack, replies, expectedEnds) => {
  const { receive, sent, ends } = socketIn(state)
  receive(flags, offset, ack)
  expect([sent, ends]).toMatchObject([replies, expectedEnds])
})

it('repeats its SYN at once if an old socket answers, but only the first time', () => {
  const { clock, receive, sent } = socketIn('syn-sent')
  for (const atMs of [10, 30]) clock.at(atMs, () => receive(TCP_ACK, 0, 9))
  clock.run(3_000)
  expect(sent.filter(({ flags }) => flags === TCP_SYN).map(({ atMs }) => atMs)).toEqual([18, 2_018])
})

it('sends at most two challenge ACKs a second', () => {
  const { clock, receive, sent } = socketIn('established')
  for (let atMs = 0; atMs < 1_000; atMs += 100) clock.at(atMs, () => receive(TCP_RST, 1))
  clock.run(1_000)
  expect(sent.map(({ atMs }) => atMs)).toEqual([0, 500])
})

it.each([
  ['syn-sent', [1_000, 3_000, 7_000, 15_000], 63],
  ['established', [0, 204, 612, 1_428], 929],
] as const)('%s: retransmits at %j ms, and gives up after %i s', (state, timesMs, seconds) => {
  const { clock, socket, sent, ends } = socketIn(state)
  socket.write(Uint8Array.of(1))
  clock.run(3_600_000, () => ends.length > 0)
  expect([sent.slice(0, 4).map(({ atMs }) => atMs), ends, Math.round(clock.now() / 1_000)]).toEqual([
    timesMs,
    ['timeout'],
    seconds,
  ])
})
