/** Turns the `check` keys of the configuration into the checks that the host runs. */
import { hasGate } from '../../../base/config/gates.ts'
import { checkOf, timeoutMsOf } from '../../../base/config/implied-check.ts'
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
    const { name, protocol, port, mode, backups } = service
    const check = checkOf(service)
    if (check === undefined || check.type === 'none' || check.type === 'missing') return { name, protocol, port }
    const implied = service.check === undefined && { implied: { hasRoles: (mode ?? backups) !== undefined } }
    const siteName = check.type === 'web' ? names?.records.find((name) => !name.startsWith('*')) : undefined
    const { type, path = '/', host = siteName, statuses, insecure = false, ca, send, expect, ...others } = check
    const timeoutMs = timeoutMsOf(check)
    const payloads = { sendHex: hexOf(send, check.sendHex), expectHex: hexOf(expect, check.expectHex) }
    const dns = type === 'dns' && { dns: { protocol, name: host } }
    const authority = ca === undefined ? undefined : files.readCa(ca)
    return {
      name,
      protocol,
      port,
      ...(hasGate(service) && { isAtNodeIp: true }),
      ...(hasGate({ ...service, targetPort: undefined }) && { hasRoles: true }),
      check: { type, path, host, statuses, insecure, authority, ...others, timeoutMs, ...payloads, ...dns, ...implied },
    }
  })
}

function hexOf(text: string | undefined, hex: string | undefined): string | undefined {
  return text === undefined ? hex?.replaceAll(/\s/gu, '') : Buffer.from(text).toString('hex')
}
