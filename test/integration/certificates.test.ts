/**
 * Runs the configuration and commands from docs/certificates.md, with system paths replaced by test directories.
 * certbot runs on each node, pebble is the CA, and DPR keeps the DNS records of the live nodes up to date.
 */
import { execFileSync } from 'node:child_process'
import { X509Certificate } from 'node:crypto'
import { chmodSync, mkdirSync, mkdtempSync, readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { homedir, tmpdir } from 'node:os'
import { join } from 'node:path'
import { afterAll, beforeAll, expect, it } from 'vitest'
import { parse } from 'yaml'
import type { Lab } from '../../lab/lab.ts'
import { CLIENT_ADDRESS } from '../../lab/spec.ts'
import { labDown, labUp } from '../../lab/up.ts'
import { eventually, untilPasses } from '../patience.ts'
import { untilConverged } from './hosts.ts'

const HERE = import.meta.dirname
const ROOT = join(homedir(), '.cache/dpr/debian/certificates-trixie')
const HOSTS = ['h1', 'h2', 'h3'] as const
const CERTBOT_MS = 300_000

const PAGE = readFileSync(join(HERE, '../../docs/certificates.md'), 'utf8')
const blocksOf = (language: string) =>
  [...PAGE.matchAll(new RegExp(`^\`\`\`${language}\n([^]*?)^\`\`\`$`, 'gmu'))].map(([, text]) => text!)
const [PROOFS, HTTPS] = blocksOf('nginx') as [string, string]
const [INSTALL, RELOAD, CERTBOT] = blocksOf('sh') as [string, string, string]
const { services } = parse(blocksOf('yaml')[0]!) as { services: { check: { type: string } }[] }
/** Hosts that the first host asks on the page. */
const OTHERS = ['203.0.113.8', '203.0.113.9']

const name = `certificates${process.pid}`
const directory = mkdtempSync(join(tmpdir(), 'dpr-certificates-'))
const file = (...names: string[]) => join(directory, ...names)
// nginx reads the directory as another user.
chmodSync(directory, 0o755)
let lab: Lab

/** Command line that runs a program with the libraries that came with it. */
function program(path: string): string {
  const parent = join(ROOT, 'usr/lib')
  const libraries = join(
    parent,
    readdirSync(parent).find((entry) => entry.endsWith('-linux-gnu'))!,
  )
  const loader = readdirSync(libraries).find((entry) => entry.startsWith('ld-linux'))!
  return [join(libraries, loader), '--library-path', libraries, join(ROOT, path)].join(' ')
}

function writeProgram(path: string, text: string): void {
  writeFileSync(path, `#!/bin/sh\n${text}\n`)
  chmodSync(path, 0o755)
}

async function sh(node: string, script: string): Promise<string> {
  const path = `PATH=${file(node, 'bin')}:$PATH`
  const { code, stdout, stderr } = await lab.exec(node, ['sh', '-ec', `${path}\n${script}`], { timeoutMs: CERTBOT_MS })
  if (code !== 0) throw new Error(`${node}: ${script}: ${stderr}`)
  return stdout
}

/** Text of the page, changed for this host. */
function at(host: string, text: string): string {
  const others = HOSTS.filter((other) => other !== host).map((other) => lab.host(other).address)
  return OTHERS.reduce((changed, address, i) => changed.replaceAll(address, others[i]!), text).replaceAll(
    /\/(?:etc|var)(?=\/(?:letsencrypt|www)\/)/gu,
    file(host),
  )
}

/** Installs a host: nginx as it runs once it is installed, and the commands of the page. */
function installHost(host: string): void {
  for (const part of ['bin', 'conf.d', 'www/html']) mkdirSync(file(host, part), { recursive: true })
  const temporary = ['client_body', 'proxy', 'fastcgi', 'uwsgi', 'scgi']
  writeFileSync(
    file(host, 'nginx.conf'),
    `user www-data;
pid ${file(host, 'nginx.pid')};
error_log ${file(host, 'error.log')};
events { }
http {
  access_log off;
  ${temporary.map((kind) => `${kind}_temp_path ${file(host, kind)};`).join('\n  ')}
  include ${file(host, 'conf.d')}/*.conf;
}
`,
  )
  writeFileSync(file(host, 'www/html/index.html'), host)
  const nginx = `nginx -c ${file(host, 'nginx.conf')}`
  writeProgram(file(host, 'bin/apt'), ':')
  writeProgram(file(host, 'bin/systemctl'), `[ "$*" = 'reload nginx' ] && exec ${nginx} -s reload`)
  const directories = ['config', 'work', 'logs'].map((kind) => `--${kind}-dir ${file(host, 'letsencrypt')}`)
  writeProgram(
    file(host, 'bin/certbot'),
    `export PYTHONHOME=${ROOT}/usr REQUESTS_CA_BUNDLE=${file('pebble.pem')}
exec ${program('usr/bin/python3')} ${ROOT}/usr/bin/certbot "$@" ${directories.join(' ')} \\
  --server https://${CLIENT_ADDRESS}:14000/dir \\
  --non-interactive --agree-tos --register-unsafely-without-email`,
  )
  lab.spawn(host, ['sh', '-c', `exec ${nginx} -g 'daemon off;'`], 'ignore')
}

/** Starts a name server, which one of the daemons tells who lives, and an authority that asks it. */
async function startAuthority(): Promise<void> {
  const api = `http://${CLIENT_ADDRESS}:8055`
  writeProgram(
    file('names'),
    `post() { curl -sSf -m 10 -d "$2" ${api}/$1; }
post clear-a '{"host":"www.example.org"}'
post add-a '{"host":"www.example.org","addresses":["'"$(echo "$DPR_ADDRESSES" | sed 's/ /","/g')"'"]}'`,
  )
  const certificate = `-subj /CN=authority -addext subjectAltName=IP:${CLIENT_ADDRESS} -addext keyUsage=digitalSignature,keyCertSign`
  await sh(
    'client',
    `openssl req -x509 -newkey rsa:2048 -nodes ${certificate} -out ${file('pebble.pem')} -keyout ${file('pebble.key')}`,
  )
  const pebble = {
    listenAddress: `${CLIENT_ADDRESS}:14000`,
    managementListenAddress: `${CLIENT_ADDRESS}:15000`,
    certificate: file('pebble.pem'),
    privateKey: file('pebble.key'),
    httpPort: 80,
    tlsPort: 443,
    retryAfter: { authz: 1, order: 1 },
  }
  writeFileSync(file('pebble.json'), JSON.stringify({ pebble }))
  const none = ['http01', 'https01', 'tlsalpn01', 'doh', 'defaultIPv4', 'defaultIPv6'].map((flag) => `-${flag}=`)
  const dns = `-dns01 ${CLIENT_ADDRESS}:53 -management ${CLIENT_ADDRESS}:8055 ${none.join(' ')}`
  // The authority has everything proved anew, at once, and refuses nothing by chance.
  const settings = 'PEBBLE_AUTHZREUSE=0 PEBBLE_VA_NOSLEEP=1 PEBBLE_WFE_NONCEREJECT=0'
  const commands = {
    names: `exec ${program('usr/bin/pebble-challtestsrv')} ${dns}`,
    pebble: `${settings} exec ${program('usr/bin/pebble')} -config ${file('pebble.json')} -dnsserver ${CLIENT_ADDRESS}:53`,
  }
  for (const [log, command] of Object.entries(commands)) {
    lab.spawn('client', ['sh', '-c', `${command} > ${file(log)}.log 2>&1`], 'ignore')
  }
  const root = `curl -sSf --cacert ${file('pebble.pem')} -o ${file('root.pem')} https://${CLIENT_ADDRESS}:15000/roots/0`
  await untilPasses(() => sh('client', root))
}

beforeAll(async () => {
  execFileSync('sh', [join(HERE, '..', 'fetch-debian.sh'), ROOT, 'certbot,pebble'], { stdio: 'inherit' })
  const config = {
    publishNodeAddress: true,
    hooks: { names: file('names') },
    services: services.map(({ check, ...service }) => ({
      ...service,
      check: check.type === 'https' ? { ...check, ca: file('root.pem') } : check,
    })),
  }
  const overrides = Object.fromEntries(HOSTS.map((host) => [host, config]))
  lab = await labUp({ name, segments: 3, hostsPerSegment: 1, servers: false, daemons: false, overrides })
  await startAuthority()
  for (const host of HOSTS) {
    installHost(host)
    await untilPasses(() => readFileSync(file(host, 'nginx.pid')))
    await sh(host, at(host, INSTALL))
    writeFileSync(file(host, 'conf.d/acme.conf'), at(host, PROOFS))
    await sh(host, RELOAD)
    await lab.startDaemon(host)
  }
  await untilConverged(lab, HOSTS)
})
afterAll(async () => {
  await labDown(name)
  rmSync(directory, { recursive: true })
})

/** Waits until the name has the own addresses of these hosts, and of no other one. */
async function untilNamed(hosts: readonly string[]): Promise<void> {
  const named = () => {
    const last = readFileSync(file('names.log'), 'utf8').trimEnd().split('\n').at(-1)!.split(/[ ,]+/u)
    return HOSTS.filter((host) => last.includes(lab.host(host).address))
  }
  await eventually('hosts that the name has', named, (found) => found.join() === hosts.join())
}

/** Serial number of the certificate that a client gets at a host's own address, if it is the authority's for the name. */
async function served(host: string): Promise<string> {
  const proof = `-verify_return_error -verify_hostname www.example.org -CAfile ${file('root.pem')}`
  const address = `${lab.host(host).address}:443`
  return serialOf(
    await sh('client', `openssl s_client -connect ${address} -servername www.example.org ${proof} < /dev/null`),
  )
}

/** Serial number of the certificate that certbot has got. */
const ownOf = (host: string) => serialOf(readFileSync(file(host, 'letsencrypt/live/www.example.org/cert.pem')))
const serialOf = (pem: string | Buffer) => new X509Certificate(pem).serialNumber

const untilServed = (host: string, serials: readonly string[]) =>
  eventually(
    `the certificate at ${host}`,
    () => served(host),
    (serial) => serials.includes(serial),
  )

it("every node gets a certificate, even when the CA's challenge reaches another node", async () => {
  await untilNamed(HOSTS)
  const serials: string[] = []
  for (const host of HOSTS) {
    // Other hosts serve a host's clients until it has a certificate of its own.
    if (serials.length > 0) await untilServed(host, serials)
    // Certbot tries again and again, as its timer does.
    await untilPasses(() => sh(host, at(host, CERTBOT)))
    writeFileSync(file(host, 'conf.d/https.conf'), at(host, HTTPS))
    await sh(host, RELOAD)
    serials.push(ownOf(host))
    await untilServed(host, [ownOf(host)])
  }
  expect(new Set(serials).size).toBe(HOSTS.length)
})

it('a request for an unknown challenge file does not loop between nodes', async () => {
  const url = `http://${lab.host('h1').address}/.well-known/acme-challenge/none`
  expect(await sh('client', `curl -sS -o /dev/null -w '%{http_code}' -H 'Host: www.example.org' ${url}`)).toBe('404')
})

it('renews certificates while a node is down', async () => {
  const [dead, ...living] = HOSTS
  await lab.killHost(dead)
  await untilNamed(living)
  for (const host of living) {
    const before = ownOf(host)
    await untilPasses(() => sh(host, 'certbot renew --force-renewal --no-random-sleep-on-renew'))
    expect(ownOf(host)).not.toBe(before)
    await untilServed(host, [ownOf(host)])
  }
})
