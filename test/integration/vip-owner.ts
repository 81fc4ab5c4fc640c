/** Waits for the owner of a floating VIP. */
import type { Lab } from '../../lab/lab.ts'
import { untilStatus } from './hosts.ts'

/** Waits until each of the `views` shows this owner. @returns the epoch of its claim */
export async function untilOwner(lab: Lab, vip: string, owner: string, views: readonly string[]): Promise<number> {
  let epoch = 0
  for (const host of views) {
    await untilStatus(lab, host, ({ addresses }) => {
      const row = addresses.find(({ address }) => address === vip)
      epoch = row?.epoch ?? 0
      return row?.announcer === owner
    })
  }
  return epoch
}
