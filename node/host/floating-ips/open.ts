/** Selects the provider that `floatingIps` configures. A provider's SDK is loaded only here, and only if it is needed. */
import type { FloatingIpSettings } from '../../base/config/keys.ts'
import { readAwsCredentials, readToken } from '../provider-api/credentials.ts'
import type { FloatingIpProvider } from './provider.ts'
import { DIGITALOCEAN, DigitalOceanProvider } from './digitalocean.ts'
import { HETZNER, HetznerProvider } from './hetzner.ts'
import { HookProvider } from './hook.ts'

export async function openProvider(settings: FloatingIpSettings): Promise<FloatingIpProvider> {
  if (settings.provider === 'aws') return new (await import('./aws.ts')).AwsProvider(settings)
  if (settings.provider === 'hetzner') return new HetznerProvider(settings)
  if (settings.provider === 'digitalocean') return new DigitalOceanProvider(settings)
  return new HookProvider(settings)
}

/** Validates the content of `floatingIps.keyFile`. A hook needs no key file. @throws NodeError E_PROVIDER_KEY */
export function checkCredentials({ provider, credentials, keyFile }: FloatingIpSettings): void {
  if (credentials === 'instance-role') return
  if (provider === 'aws') readAwsCredentials(keyFile, 'E_PROVIDER_KEY')
  else if (provider === 'hetzner') readToken(keyFile, HETZNER.token)
  else if (provider === 'digitalocean') readToken(keyFile, DIGITALOCEAN.token)
}
