/** The subnet of the hairpin device (datapath/tun/hairpin-device.ts), from which health checks reach containers. */
import { parseIpv4 } from './ip-text.ts'

/** The host's address in the device's /28. The virtual neighbors use the other 13 addresses. */
export const HAIRPIN_HOST = parseIpv4('169.254.77.81')
export const HAIRPIN_PREFIX_LENGTH = 28

export const isHairpinAddress = (address: number): boolean =>
  (address ^ HAIRPIN_HOST) >>> (32 - HAIRPIN_PREFIX_LENGTH) === 0
