/** Reads the anycast routes that a lab's router has learned. */
import type { Lab } from '../../lab/lab.ts'
import { anycastOf } from '../../lab/spec.ts'
import { eventually } from '../patience.ts'

/** Waits until the router has ways to so many hosts, for every address. */
export async function untilNextHops(lab: Lab, hosts: number, withinMs = 90_000): Promise<void> {
  const ways = (): Promise<number[]> =>
    Promise.all(
      anycastOf(lab.spec).map(async (address) => {
        const family = address.includes(':') ? '-6' : '-4'
        const { stdout } = await lab.exec('router', ['ip', family, 'route', 'show', address])
        return stdout.match(/ via /gu)?.length ?? 0
      }),
    )
  await eventually(`ways to ${hosts} hosts`, ways, (counts) => counts.every((count) => count === hosts), { withinMs })
}
