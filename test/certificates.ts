/** Issues certificates with any validity period. Before OpenSSL 3.4, only `openssl ca` accepts dates. */
import { execFileSync } from 'node:child_process'
import { mkdtempSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'

export const DAY_MS = 86_400_000

export interface Issued {
  /** Contains the files `key` and `cert`. */
  directory: string
  key: string
  /** The certificate, followed by its chain. */
  cert: string
}

const CONFIG = `[ca]
default_ca = issuer
[issuer]
database = index
new_certs_dir = .
rand_serial = yes
default_md = sha256
copy_extensions = copy
policy = policy
[policy]
commonName = supplied
`

/**
 * @param days start and end of the validity period, relative to now
 * @param issuer omitted for a self-signed certificate
 */
export function issue(parent: string, name: string, days: readonly [number, number], issuer?: Issued): Issued {
  const directory = mkdtempSync(join(parent, 'certificate-'))
  const openssl = (args: string, ...more: string[]) =>
    execFileSync('openssl', [...args.split(' '), ...more], { cwd: directory, stdio: 'pipe', encoding: 'utf8' })
  const [from, to] = days.map((day) =>
    new Date(Date.now() + day * DAY_MS).toISOString().replaceAll(/[-:T]|\.\d+/gu, ''),
  )
  writeFileSync(join(directory, 'config'), CONFIG)
  writeFileSync(join(directory, 'index'), '')
  const subject = `-subj /CN=${name} -addext subjectAltName=DNS:${name} -addext basicConstraints=CA:true`
  openssl(`req -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -keyout key -out request ${subject}`)
  const signer = issuer
    ? ['-cert', join(issuer.directory, 'cert'), '-keyfile', join(issuer.directory, 'key')]
    : ['-selfsign', '-keyfile', 'key']
  const leaf = openssl(`ca -batch -notext -config config -in request -startdate ${from} -enddate ${to}`, ...signer)
  const cert = leaf + (issuer?.cert ?? '')
  writeFileSync(join(directory, 'cert'), cert)
  return { directory, cert, key: readFileSync(join(directory, 'key'), 'utf8') }
}
