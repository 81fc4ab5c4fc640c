/** Selects the provider that `floatingIps` configures. A provider's SDK is loaded only here, and only if it is needed. */
import type { FloatingIpSettings } from '../../base/config/keys.ts'
import type { FloatingIpProvider } from './provider.ts'
import { DigitalOceanProvider } from './digitalocean.ts'
import { HetznerProvider } from './hetzner.ts'
import { HookProvider } from './hook.ts'

export async function openProvider(settings: FloatingIpSettings): Promise<FloatingIpProvider> {
  if (settings.provider === 'aws') return new (await import('./aws.ts')).AwsProvider(settings)
  if (settings.provider === 'hetzner') return new HetznerProvider(settings)
  if (settings.provider === 'digitalocean') return new DigitalOceanProvider(settings)
  return new HookProvider(settings)
}
