import { expect, it } from 'vitest'
import { UdpEvidence, type UdpSample } from '../../../../../node/features/health/evidence/udp-evidence.ts'
import { stateWith, VIP } from './states.ts'

const service = stateWith([{ protocol: 'udp', port: 53 }]).services.table.all[0]!
/** One letter per second. A digit is a known client that the firewall drops, and `.` is a second without a sample. */
const SAMPLES: Record<string, Partial<UdpSample>> = {
  a: { outcome: 'answered' },
  A: { outcome: 'answered', isIpv6: true },
  u: { outcome: 'unanswered' },
  i: {},
}

it.each<[title: string, seconds: string, cause?: string]>([
  ['a server hangs', 'aaaaaiiiii', 'the server probably hangs'],
  ['a server hangs again', 'aaaaaiiiiiaiiiii', 'the server probably hangs'],
  ['only IPv6 is answered', 'aaaaaiiiiiA', 'the server probably hangs'],
  ['a firewall drops three clients', 'aaaaa12312', 'a firewall'],
  ['a firewall bans two clients', 'aaaaa12121212'],
  ['a server pauses', 'aaaaaiiii'],
  ['a server recovers', 'aaaaaiiiiia'],
  ['the clients give up', 'aaaaaiiiii...........'],
  ['a server has answered too little', 'aaaaiiiiiiii'],
  ['a server answers only some datagrams', 'aiaiaiaiaiaiiiii'],
  ['a service is one-way', 'uuuuuuuuuu'],
  ['a server ignores a scanner', 'aaaaauuuuuuuu'],
])('%s', (_title, seconds, cause) => {
  const evidence = new UdpEvidence()
  const usual = { service, address: VIP, isIpv6: false, client: 1, isReached: true, outcome: 'ignored' } as const
  for (const [i, letter] of seconds.split('').entries()) {
    const sample = SAMPLES[letter] ?? { client: Number(letter), isReached: false }
    if (letter !== '.') evidence.observe({ ...usual, ...sample }, i * 1_000)
  }
  const texts = evidence.conditions('h1', seconds.length * 1_000).map(({ text }) => text)
  expect(texts).toEqual(cause === undefined ? [] : [expect.stringContaining(cause)])
})
