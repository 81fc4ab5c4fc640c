/** Turns the `check` keys of the configuration into the checks that the host runs. */
import { hasGate } from '../../../base/config/gates.ts'
import type { Config } from '../../../base/config/keys.ts'
import type { Files } from '../../../host/files.ts'
import type { ServiceTable } from '../../../state/services/table.ts'
import type { CheckedService } from './health-checks.ts'
import { localServices } from './service-addresses.ts'

/**
 * Returns the services that this node runs, with their check defaults applied and CA certificates loaded.
 * @throws NodeError E_CONFIG_INVALID if a CA certificate cannot be read
 */
export function checkedServices(
  files: Files,
  config: Pick<Config, 'names' | 'name' | 'labels'>,
  services: ServiceTable,
): CheckedService[] {
  const { names } = config
  return localServices(config, services).map((service) => {
    const { name, protocol, port, check } = service
    if (check === undefined || check.type === 'missing') return { name, protocol, port }
    const siteName = check.type === 'web' ? names?.records.find((name) => !name.startsWith('*')) : undefined
    const { type, path = '/', host = siteName, statuses, insecure = false, ca, send, expect, ...others } = check
    const payloads = { sendHex: hexOf(send, check.sendHex), expectHex: hexOf(expect, check.expectHex) }
    const dns = type === 'dns' && { dns: { protocol, name: host } }
    const authority = ca === undefined ? undefined : files.readCa(ca)
    return {
      name,
      protocol,
      port,
      ...(hasGate(service) && { isAtNodeIp: true }),
      check: { type, path, host, statuses, insecure, authority, ...others, ...payloads, ...dns },
    }
  })
}

function hexOf(text: string | undefined, hex: string | undefined): string | undefined {
  return text === undefined ? hex?.replaceAll(/\s/gu, '') : Buffer.from(text).toString('hex')
}
