/** The site's host name, which the web checks of `dpr init` request: from `--host`, or from the operator if needed. */
import { createInterface } from 'node:readline/promises'
import { CHECK_DEFAULTS, impliedType } from '../node/base/config/implied-check.ts'
import type { ConfigFile } from '../node/base/config/keys.ts'
import { WEB_PORTS } from '../node/base/config/ports.ts'
import { hostName } from '../node/base/config/values.ts'
import { NodeError } from '../node/base/errors.ts'

/** Whether the port of one of these services implies a web check. */
export function hasWebCheck({ services }: ConfigFile): boolean {
  return services.some(({ protocol, port = 0 }) => impliedType(protocol, port) === 'web')
}

/** Makes the web checks request the site's name. */
export function withSiteHost(config: ConfigFile, host: string | undefined): ConfigFile {
  if (host === undefined) return config
  const check = { type: 'web', host, ...CHECK_DEFAULTS } as const
  const services = config.services.map((one) =>
    impliedType(one.protocol, one.port ?? 0) === 'web' ? { ...one, check } : one,
  )
  return { ...config, services }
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
    remedy: `omit it, and set check: { type: web, host: ${host} } in the configuration`,
  })
}

/**
 * Tries the local web server, and asks for the site's name on a terminal until the server has a route for it.
 * @param given the value of `--host`
 * @throws NodeError E_CHECK_UNVERIFIED if the checks would not reach the application
 */
export async function routedSiteHost(given: string | undefined, config: ConfigFile): Promise<string | undefined> {
  const { missingRoute } = await import('../node/interfaces/doctor/web-route.ts')
  for (let host = given; ;) {
    const found = await missingRoute(config, host)
    if (found === undefined) return host
    const problem = `${found} ${host === undefined ? 'without a host name' : `for ${host}`}, like a proxy without a route`
    const answer = given === undefined ? await askForHost(problem, config) : undefined
    if (answer === undefined) {
      const name = host === undefined ? "give the site's name with --host NAME" : 'check the name in --host'
      throw new NodeError('E_CHECK_UNVERIFIED', `${problem}; nothing was written`, {
        remedy: `${name}; if the application is not running yet, or its checks need another path than /, use --no-probe`,
      })
    }
    host = answer
  }
}

/** @returns undefined without a terminal, or if the operator gives no name */
async function askForHost(problem: string, config: ConfigFile): Promise<string | undefined> {
  if (!process.stdin.isTTY || !process.stderr.isTTY) return undefined
  const lines = createInterface({ input: process.stdin, output: process.stderr, terminal: false })
  process.stderr.write(`${problem}.\nThe site's host name, such as www.example.org: `)
  const { value = '' } = await lines[Symbol.asyncIterator]().next()
  lines.close()
  const host = value.trim()
  if (host === '') return undefined
  validateSiteHost(host, config)
  return host
}

/** @throws NodeError E_FILE_EXISTS if no check in the existing configuration requests `host` */
export function requireSiteHost(host: string, file: string, { services }: ConfigFile): void {
  if (services.some(({ check }) => check?.host?.toLowerCase() === host.toLowerCase())) return
  throw new NodeError('E_FILE_EXISTS', `${file} already exists, and no check has host ${host}; nothing was written`)
}
