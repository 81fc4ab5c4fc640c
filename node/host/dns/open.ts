/** Selects the provider that `names` configures. A provider's SDK is loaded only here, and only if it is needed. */
import type { Config } from '../../base/config/keys.ts'
import { parseNameServer } from '../../base/config/values.ts'
import { readAwsCredentials, readToken } from '../provider-api/credentials.ts'
import type { ReadableProvider } from './provider.ts'
import { CLOUDFLARE_TOKEN } from './api.ts'
import { Rfc2136Provider } from './rfc2136.ts'
import { readTsigKeyFile } from './tsig-key.ts'

export type NamesSettings = NonNullable<Config['names']>

export async function openProvider(names: NamesSettings): Promise<ReadableProvider> {
  if (names.provider === 'cloudflare') return new (await import('./cloudflare.ts')).CloudflareProvider(names)
  if (names.provider === 'route53') return new (await import('./route53.ts')).Route53Provider(names)
  return new Rfc2136Provider({ ...names, ...parseNameServer(names.server!)!, zone: names.zone! })
}

/** Validates the content of `names.keyFile`. @throws NodeError E_NAMES_KEY */
export function checkCredentials({ provider, credentials, keyFile }: NamesSettings): void {
  if (credentials === 'instance-role') return
  if (provider === 'cloudflare') readToken(keyFile, CLOUDFLARE_TOKEN)
  else if (provider === 'route53') readAwsCredentials(keyFile, 'E_NAMES_KEY')
  else readTsigKeyFile(keyFile)
}
