/** What the `encryption` key means: its default, which depends on the address mode, and the paths that it bars. Pure. */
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

/** Whether a peer gets no new flows, because its flows take a cleartext path and one node requires encryption. */
export function isBarred({ barred }: { barred?: { modes: readonly string[] } }, mode: string | undefined): boolean {
  return barred?.modes.some((one) => one === mode) === true
}
