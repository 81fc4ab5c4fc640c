/** The default of the `encryption` key, which depends on the address mode. Pure. */
import type { Config } from './keys.ts'

export type EncryptionScope = NonNullable<Config['encryption']>
export type EncryptionKeys = Partial<Pick<Config, 'encryption' | 'publishNodeAddress' | 'floatingIps'>>

/** Node-IP mode and floating IPs encrypt by default, because their tunnels also carry replies and cross public networks. */
export function encryptionOf({ encryption, publishNodeAddress, floatingIps }: EncryptionKeys): EncryptionScope {
  return encryption ?? (publishNodeAddress === true || floatingIps !== undefined ? 'all' : 'none')
}

/** Whether the node encrypts although its file has no `encryption` key. Its cluster may then not have switched yet. */
export function encryptsByDefault(config: EncryptionKeys): boolean {
  return config.encryption === undefined && encryptionOf(config) !== 'none'
}
