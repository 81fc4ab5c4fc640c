import type { KernelLink } from '../../../../system/linux/links.ts'

/** Builds an interface as rtnetlink reports it. @param addresses in the form `10.1.0.1/24` */
export function link(
  name: string,
  ifindex: number,
  addresses: string[],
  changes: Partial<KernelLink> = {},
): KernelLink {
  return {
    name,
    ifindex,
    mac: `02:00:00:00:00:0${ifindex}`,
    mtu: 1_500,
    up: true,
    addresses: addresses.map((text) => {
      const [address, length] = text.split('/')
      return { address: address!, prefixLength: Number(length) }
    }),
    ...changes,
  }
}
