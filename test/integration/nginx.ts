/** Client requests for labs that use nginx as the web server. */
import { createHash } from 'node:crypto'
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import type { Lab } from '../../lab/lab.ts'
import { FailedConnection } from '../patience.ts'

export { BODY_BYTES, NGINX_SERVER } from '../../lab/server/nginx.ts'

export function sha256(bytes: Uint8Array): string {
  return createHash('sha256').update(bytes).digest('hex')
}

/** Reads a file in the work directory of a host's server. */
export function serverFile(lab: Lab, host: string, name: string): Buffer {
  return readFileSync(join(lab.paths(host).work, 'files', name))
}

/** Sends one GET from a given client port, though that may have been used a moment ago. @returns the host that answered */
export async function getNameFrom(lab: Lab, address: string, localPort: number): Promise<string> {
  const script = `require('node:http').get({ host: '${address}', localPort: ${localPort}, agent: false },
    (response) => response.on('data', (text) => process.stdout.write(text)))`
  const { code, stdout, stderr } = await lab.exec('client', [process.execPath, '-e', script])
  if (code !== 0) throw new FailedConnection(`GET from port ${localPort}: ${stderr.trim()}`)
  return stdout.trim()
}

/** Command line of one process that GETs many times, one after another, each time on a new connection. */
export const GETS = ['curl', '-sS', '-m', '10', '-H', 'Connection:close'] as const

/** Number of answers by host, of `count` GETs, each on a connection of its own. */
export async function countNames(lab: Lab, address: string, count: number): Promise<Record<string, number>> {
  const urls = Array.from({ length: count }, () => `http://${address}/`)
  const { code, stdout, stderr } = await lab.exec('client', [...GETS, '--fail-early', ...urls], { timeoutMs: 120_000 })
  if (code !== 0) throw new FailedConnection(`GETs to ${address}: ${stderr.trim()}`)
  const names: Record<string, number> = {}
  for (const name of stdout.trim().split('\n')) names[name] = (names[name] ?? 0) + 1
  return names
}

export interface Transfer {
  host: string
  sha256: string
}

/** Downloads the host's file. @returns what arrived, and from whom */
export async function download(lab: Lab, address: string): Promise<Transfer> {
  const script = `curl -sS -m 60 -w '%{stderr}%header{x-dpr-host}' http://${address}/files/down | sha256sum`
  const { code, stdout, stderr } = await lab.exec('client', ['sh', '-c', script], { timeoutMs: 70_000 })
  if (code !== 0) throw new FailedConnection(`download: ${stderr}`)
  return { host: stderr.trim(), sha256: stdout.slice(0, 64) }
}

/** Uploads the file at `path` under a name. @returns the host that took it */
export async function upload(lab: Lab, address: string, path: string, name: string): Promise<string> {
  const url = `http://${address}/files/${name}`
  const argv = ['curl', '-sS', '-m', '60', '-w', '%{stderr}%{http_code} %header{x-dpr-host}', '-T', path, url]
  const { code, stderr } = await lab.exec('client', argv, { timeoutMs: 70_000 })
  const [status = '', host = ''] = stderr.trim().split(' ')
  if (code !== 0 || !/^20[14]$/.test(status)) throw new FailedConnection(`upload: ${stderr}`)
  return host
}
