import type { FloatingIpSettings } from '../../base/config/keys.ts'
import { readAwsCredentials, readToken } from '../provider-api/credentials.ts'
import { DIGITALOCEAN } from './digitalocean.ts'
import { HETZNER } from './hetzner.ts'

/** Validates the content of `floatingIps.keyFile`. A hook needs no key file. @throws NodeError E_PROVIDER_KEY */
export function checkCredentials({ provider, credentials, keyFile }: FloatingIpSettings): void {
  if (credentials === 'instance-role') return
  if (provider === 'aws') readAwsCredentials(keyFile, 'E_PROVIDER_KEY')
  else if (provider === 'hetzner') readToken(keyFile, HETZNER.token)
  else if (provider === 'digitalocean') readToken(keyFile, DIGITALOCEAN.token)
}
