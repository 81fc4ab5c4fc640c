/**
 * The devices that this process has set up, each with its wanted state. Several parts of the daemon create devices, and
 * one host setup restores them all, so the list belongs to the process, as the network namespace does.
 */
import { runBatch, type Commands } from '../../system/linux/command.ts'
import { LinkTable, type KernelLink } from '../../system/linux/links.ts'
import { readSysctl, writeSysctl } from '../../system/linux/sysctl.ts'

/** A device that must be up and have these settings. */
export interface OwnDevice {
  name: string
  mac?: string | undefined
  mtu?: number
  /** An IPv4 address with link scope. */
  address?: { address: string; prefixLength: number }
  /** Sysctls below net/FAMILY/conf/NAME, which are set in this order. */
  ipv4?: Readonly<Record<string, number>>
  ipv6?: Readonly<Record<string, number>>
  /** Attaches the device's tc filters if they are missing. */
  attach?: () => Promise<void>
}

/** A setting that a device lacks, with the sysctl or the `ip` command that sets it. */
type Difference = { what: string } & ({ key: string; value: number } | { line: string })

class OwnDevices {
  readonly #devices = new Map<string, OwnDevice & { ifindex: number }>()
  /** Called after a device has been set up. */
  onKept: (() => void) | undefined

  get all(): readonly (OwnDevice & { ifindex: number })[] {
    return [...this.#devices.values()]
  }

  /**
   * Sets a device up, and keeps it so until it is deleted.
   * @returns false if the device does not exist
   * @throws HostError E_HOST_COMMAND, E_SYSCTL
   */
  async keep(commands: Commands, device: OwnDevice): Promise<boolean> {
    this.forget(device.name)
    const link = new LinkTable().read().find(({ name }) => name === device.name)
    if (link === undefined) return false
    await apply(commands, device, link)
    this.#devices.set(device.name, { ...device, ifindex: link.ifindex })
    this.onKept?.()
    return true
  }

  /** Call it before changing a device in another way. */
  forget(name: string): void {
    this.#devices.delete(name)
  }

  /** Names the settings that the devices have lost. Runs no external command. */
  async losses(links: readonly KernelLink[]): Promise<string[]> {
    const found = await Promise.all(this.#among(links).map(([device, link]) => differences(device, link)))
    return found.flat().map(({ what }) => what)
  }

  /** @throws like `keep` */
  async restore(commands: Commands): Promise<void> {
    for (const [device, link] of this.#among(new LinkTable().read())) await apply(commands, device, link)
  }

  /** Leaves out deleted devices, which only their creators can replace. */
  #among(links: readonly KernelLink[]): [OwnDevice, KernelLink][] {
    return links.flatMap((link): [OwnDevice, KernelLink][] => {
      const device = this.#devices.get(link.name)
      return device?.ifindex === link.ifindex ? [[device, link]] : []
    })
  }
}

export const ownDevices = new OwnDevices()

async function apply(commands: Commands, device: OwnDevice, link: KernelLink): Promise<void> {
  const lines: string[] = []
  for (const difference of await differences(device, link)) {
    if ('line' in difference) lines.push(difference.line)
    else await writeSysctl(difference.key, difference.value)
  }
  await runBatch(commands, 'ip', lines)
  await device.attach?.()
}

async function differences({ name, mac, mtu, address, ipv4, ipv6 }: OwnDevice, link: KernelLink) {
  const found: Difference[] = []
  for (const [family, settings = {}] of Object.entries({ ipv4, ipv6 })) {
    for (const [setting, value] of Object.entries(settings)) {
      const key = `net/${family}/conf/${name}/${setting}`
      if (((await readSysctl(key)) ?? value) !== value) found.push({ what: `${setting} of ${name}`, key, value })
    }
  }
  const set = (what: string, words: string) => found.push({ what, line: `link set dev ${name} ${words}` })
  if (mac !== undefined && link.mac !== mac) set(`MAC address of ${name}`, `address ${mac}`)
  if (mtu !== undefined && link.mtu !== mtu) set(`MTU of ${name}`, `mtu ${mtu}`)
  if (address !== undefined && !link.addresses.some((one) => one.address === address.address)) {
    const line = `address replace ${address.address}/${address.prefixLength} dev ${name} scope link`
    found.push({ what: `address ${address.address} on ${name}`, line })
  }
  if (link.isSetDown) set(`link state of ${name}`, 'up')
  return found
}
