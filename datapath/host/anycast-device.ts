/**
 * The device that holds this host's anycast VIPs, so that the host can accept traffic for a VIP without announcing it.
 * It is a TUN device that is never opened and therefore has no carrier. Servers and the kernel treat its addresses as
 * normal local addresses, but routing daemons such as FRR do not redistribute addresses from an interface without
 * carrier.
 *
 * FRR prefers a connected address to any kernel route. To announce an anycast VIP, DPR therefore adds it to `lo`, and
 * removes it from `lo` to withdraw it (routes.ts).
 */
import { runBatch } from '../../system/linux/command.ts'
import type { AddressedInterface } from '../../system/linux/ip.ts'
import { isIpv6Text } from '../../system/ip/ip-text.ts'
import type { HostContext } from './host-context.ts'
import { addressLine, ANYCAST_DEVICE, OUR_ALIAS } from './interfaces.ts'
import { ownDevices } from '../linux/own-devices.ts'
import type { HostPlan } from './plan.ts'

type Interfaces = ReadonlyMap<string, AddressedInterface>

/** Adds the plan's anycast VIPs to the device, creating the device if needed. */
export async function acceptAnycast(
  context: HostContext,
  { anycast = [] }: Pick<HostPlan, 'anycast'>,
  present: Interfaces,
): Promise<void> {
  if (anycast.length === 0) return
  const device = present.get(ANYCAST_DEVICE)
  const journal = await context.journal()
  if (!journal.entries.devices.includes(ANYCAST_DEVICE)) {
    await journal.record((draft) => {
      draft.devices = [...draft.devices, ANYCAST_DEVICE]
    })
  }
  const { commands } = context
  const name = ANYCAST_DEVICE
  if (device === undefined)
    await runBatch(commands, 'ip', [`tuntap add dev ${name} mode tun`, `link set dev ${name} alias ${OUR_ALIAS}`])
  // `addr_gen_mode` 1 stops the kernel from generating a link-local address for the device.
  const ipv6 = { addr_gen_mode: 1, ...(anycast.some(isIpv6Text) && { disable_ipv6: 0 }) }
  await ownDevices.keep(commands, { name, ipv6 })
  const missing = anycast.filter((address) => device?.addresses.includes(address) !== true)
  const lines = missing.map((address) => addressLine('replace', address, name))
  await runBatch(commands, 'ip', lines)
}

/** Removes anycast VIPs that are not in the plan, and deletes the device if none remain. */
export async function releaseAnycast(
  context: HostContext,
  { anycast = [] }: Pick<HostPlan, 'anycast'>,
  present: Interfaces,
): Promise<void> {
  const journal = await context.journal()
  if (!journal.entries.devices.includes(ANYCAST_DEVICE)) return
  const device = present.get(ANYCAST_DEVICE)
  // A network manager may have added link-local addresses.
  const stale = device?.addresses.filter((one) => !anycast.includes(one) && !/^(?:fe80:|169\.254\.)/u.test(one)) ?? []
  const lines =
    anycast.length > 0
      ? stale.map((address) => addressLine('delete', address, ANYCAST_DEVICE))
      : device === undefined
        ? []
        : [`link delete dev ${ANYCAST_DEVICE}`]
  await runBatch(context.commands, 'ip', lines)
  if (anycast.length > 0) return
  await journal.record((draft) => {
    draft.devices = draft.devices.filter((name) => name !== ANYCAST_DEVICE)
  })
}
