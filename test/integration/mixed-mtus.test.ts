/**
 * A segment with MTU 9000 on which the VIP owner's NIC has MTU 1500, while other nodes are the backends. Client packets
 * must fit the smaller MTU, although replies leave through NICs with the larger one. The MTU changes while the cluster
 * is running.
 */
import { afterAll, beforeAll, expect, it } from 'vitest'
import type { Lab } from '../../lab/lab.ts'
import { hasIpv6, urlOf } from '../../lab/spec.ts'
import { labDown, labUp } from '../../lab/up.ts'
import { eventually } from '../patience.ts'

const NAME = `mtus${process.pid}`
const BYTES = 300_000
let lab: Lab

beforeAll(async () => {
  lab = await labUp({ name: NAME, segments: 1, policy: 'router', mtu: 9_000, family: hasIpv6() ? 'both' : '4' })
  // The links carry frames as a wire has them: a veth lets super-packets pass whatever its MTU is.
  for (const [node, link] of [
    ['client', 'eth0'],
    ['router', 'client'],
    ['router', 'lan-a'],
    ['switch', 'rt-a'],
  ] as const) {
    const { code, stderr } = await lab.exec(node, ['ethtool', '-K', link, 'tso', 'off', 'gso', 'off', 'gro', 'off'])
    expect(code, stderr).toBe(0)
  }
})
afterAll(() => labDown(NAME))

async function setNic(mtu: number): Promise<void> {
  await lab.exec('h1', ['ip', 'link', 'set', 'eth0', 'mtu', `${mtu}`])
  await lab.exec('switch', ['ip', 'link', 'set', 'h1', 'mtu', `${mtu}`])
}

/** MSS that h2 offers, for each family; empty: what its own card takes. */
async function offered(): Promise<string[]> {
  const { stdout } = await lab.exec('h2', ['nft', 'list', 'ruleset'])
  return [...stdout.matchAll(/maxseg size set (\d+)/gu)].map(([, mss]) => mss!).toSorted()
}

it('uploads pass the NIC with the smaller MTU intact, and status reports the mismatch', async () => {
  const { published, published6 } = lab.host('h1')
  const families = published6.length > 0 ? 2 : 1
  expect(await offered()).toEqual([])
  await setNic(1_500)
  await eventually('h2 offers less', offered, (all) => all.join() === ['1440', '1460'].slice(-families).join())
  for (const address of [...published, ...published6]) {
    const upload = `head -c ${BYTES} /dev/zero | curl -sS -m 60 -H Expect: --data-binary @- ${urlOf(address)}sink`
    const { stdout, stderr } = await lab.exec('client', ['sh', '-c', upload])
    expect(stdout, stderr).toMatch(new RegExp(`"bytes": ?${BYTES}\\b`, 'u'))
  }
  const { warnings } = await lab.status('h2')
  expect(warnings).toContainEqual(expect.stringMatching(/MTUs on segment lan-a differ \(1500 on h1; 9000 on h2\)/u))

  await setNic(9_000)
  await eventually('nothing is limited any more', offered, (all) => all.length === 0)
})
