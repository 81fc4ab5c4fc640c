/** The servers of the matrix. Each answers with its host's name and the client address that it sees. */
import { randomBytes } from 'node:crypto'
import { existsSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { isInstalled } from '../../../lab/command.ts'
import { CADDY } from '../../../lab/conda-programs.ts'
import type { Lab } from '../../../lab/lab.ts'
import { endpoint, siteAddresses, startProcess } from './site.ts'
import { sh } from '../hosts.ts'

export const UDP_SERVER = [process.execPath, join(import.meta.dirname, 'udp-server-main.ts')]
export const LARGE_BYTES = 8_000_000

export const onAllAddresses = (port: number): string => `listen ${port}; listen [::]:${port};`

export function onSiteAddresses(lab: Lab, host: string, port: number): string {
  return siteAddresses(lab, host)
    .map((address) => `listen ${endpoint(address, port)};`)
    .join(' ')
}

/** An nginx `server` block. It also serves and stores files under /files/. */
export function nginxSite(listen: string, name: string): string {
  return `server { ${listen} add_header x-answer "${name} $remote_addr";
    location = / { return 200 "${name} $remote_addr\\n"; }
    location /files/ { alias ./; dav_methods PUT; } }`
}

/** Writes a configuration, and a file `large` to download. @returns the command line */
export function nginxCommand(directory: string, name: string, sites: readonly string[]): string[] {
  const file = join(directory, `${name}.conf`)
  const temporary = ['client_body', 'proxy', 'fastcgi', 'uwsgi', 'scgi'].map(
    (kind) => `${kind}_temp_path ${directory};`,
  )
  writeFileSync(
    file,
    `daemon off; master_process off; user root; pid ${file}.pid; events { }
    http { access_log off; client_max_body_size 0; ${temporary.join(' ')}\n${sites.join('\n')} }`,
  )
  if (!existsSync(join(directory, 'large'))) writeFileSync(join(directory, 'large'), randomBytes(LARGE_BYTES))
  return ['nginx', '-e', 'stderr', '-p', directory, '-c', file]
}

export function canRunCaddy(): boolean {
  return isInstalled('caddy') || CADDY.isAvailable
}

const caddy = (): string => (isInstalled('caddy') ? 'caddy' : CADDY.fetch())

/** Writes a self-signed certificate for `name` into the host's work directory. */
export async function makeCertificate(lab: Lab, host: string, name: string): Promise<{ cert: string; key: string }> {
  const { work } = lab.paths(host)
  const [cert, key] = [`${work}/${name}.crt`, `${work}/${name}.key`]
  const newKey = `-newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -keyout ${key}`
  await sh(lab, host, `openssl req -x509 ${newKey} -subj /CN=${name} -addext subjectAltName=DNS:${name} -out ${cert}`)
  return { cert, key }
}

export async function startCaddy(lab: Lab, host: string, port: number): Promise<void> {
  const { cert, key } = await makeCertificate(lab, host, 'localhost')
  await startCaddySite(lab, host, `:${port} {\ntls ${cert} ${key}\nrespond "${host} {remote_host}"\n}`)
}

/** @param site a block of a Caddyfile */
export async function startCaddySite(lab: Lab, host: string, site: string): Promise<void> {
  const { work } = lab.paths(host)
  const options = `{\nadmin off\nauto_https off\nlog {\noutput file ${work}/caddy.log\n}\n}`
  writeFileSync(join(work, 'Caddyfile'), `${options}\n${site}\n`)
  const home = ['HOME', 'XDG_DATA_HOME', 'XDG_CONFIG_HOME'].map((name) => `${name}=${work}`)
  const command = ['env', ...home, caddy(), 'run', '--config', join(work, 'Caddyfile')]
  startProcess(lab, host, ['sh', '-c', `exec "$@" 2>>${work}/caddy.log`, 'caddy', ...command])
}
