/** The flag `--host` of `dpr init`: the site's host name, which the web checks request. */
import type { ConfigFile } from '../node/base/config/keys.ts'
import { WEB_PORTS } from '../node/base/config/ports.ts'
import { hostName } from '../node/base/config/values.ts'
import { NodeError } from '../node/base/errors.ts'

/** Whether `dpr init` gives one of these services a web check. */
export function hasWebCheck({ services }: ConfigFile): boolean {
  return services.some(({ protocol, port = 0 }) => protocol === 'tcp' && WEB_PORTS.has(port))
}

/** @throws NodeError E_USAGE unless `host` is a host name, and one of the services gets a web check */
export function validateSiteHost(host: string, config: ConfigFile): void {
  if (!hostName.safeParse(host).success) {
    const meant = URL.parse(host.includes('://') ? host : `http://${host}`)?.hostname
    throw new NodeError('E_USAGE', `--host is ${JSON.stringify(host)}, which is not a host name`, {
      remedy: hostName.safeParse(meant).success ? `use ${meant}` : 'use one name, such as www.example.org',
    })
  }
  if (hasWebCheck(config)) return
  throw new NodeError('E_USAGE', `--host needs a service on a web port (${[...WEB_PORTS.keys()].join(', ')})`, {
    remedy: `omit it, and set check: { type: web, host: ${host}, learn: true } in the configuration`,
  })
}

/** @throws NodeError E_FILE_EXISTS if no check in the existing configuration requests `host` */
export function requireSiteHost(host: string, file: string, { services }: ConfigFile): void {
  if (services.some(({ check }) => check?.host?.toLowerCase() === host.toLowerCase())) return
  throw new NodeError('E_FILE_EXISTS', `${file} already exists, and no check has host ${host}; nothing was written`)
}
