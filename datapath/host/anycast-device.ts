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
import { writeSysctl } from '../../system/linux/sysctl.ts'
import { isIpv6Text } from '../../system/ip/ip-text.ts'
import type { HostContext } from './host-context.ts'
import { addressLine, ANYCAST_DEVICE, OUR_ALIAS } from './interfaces.ts'
import type { HostPlan } from './plan.ts'

type Interfaces = ReadonlyMap<string, AddressedInterface>

/** Adds the plan's anycast VIPs to the device, creating the device if needed. */
export async function acceptAnycast(
  context: HostContext,
  { anycast = [] }: Pick<HostPlan, 'anycast'>,
  present: Interfaces,
): Promise<void> {
  const device = present.get(ANYCAST_DEVICE)
  const missing = anycast.filter((address) => device?.addresses.includes(address) !== true)
  if (missing.length === 0) return
  const journal = await context.journal()
  if (!journal.entries.devices.includes(ANYCAST_DEVICE)) {
    await journal.record((draft) => {
      draft.devices = [...draft.devices, ANYCAST_DEVICE]
    })
  }
  const { commands } = context
  if (device === undefined) await commands.run('ip', ['tuntap', 'add', 'dev', ANYCAST_DEVICE, 'mode', 'tun'])
  // `addr_gen_mode` 1 stops the kernel from generating a link-local address for the device.
  const settings = { addr_gen_mode: 1, disable_ipv6: missing.some(isIpv6Text) ? 0 : undefined }
  for (const [name, value] of Object.entries(settings)) {
    if (value !== undefined) await writeSysctl(`net/ipv6/conf/${ANYCAST_DEVICE}/${name}`, value)
  }
  const lines = [
    `link set dev ${ANYCAST_DEVICE} alias ${OUR_ALIAS} up`,
    ...missing.map((address) => addressLine('replace', address, ANYCAST_DEVICE)),
  ]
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
  const stale = device?.addresses.filter((address) => !anycast.includes(address)) ?? []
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
