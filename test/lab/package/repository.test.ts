/** Tests the APT repository, served on loopback and read by an apt with private directories. */
import { execFile, execFileSync } from 'node:child_process'
import { existsSync, globSync, mkdirSync, readFileSync, writeFileSync } from 'node:fs'
import { createServer, type Server } from 'node:http'
import type { AddressInfo } from 'node:net'
import { join } from 'node:path'
import { promisify } from 'node:util'
import { afterAll, beforeAll, describe, expect, test } from 'vitest'
import { writeRepository } from '../../../lab/package/repository.ts'
import { signingKey } from '../../../lab/package/signing-key.ts'
import { temporaryDirectory } from '../../temporary.ts'

const root = temporaryDirectory('repository')
const folder = join(root, 'apt')
const host = join(root, 'host')

const server: Server = createServer((request, response) => {
  const file = join(folder, decodeURIComponent(request.url!))
  if (existsSync(file)) response.end(readFileSync(file))
  else response.writeHead(404).end()
})

/** Makes a package without content. */
function pack(version: string): string {
  const tree = join(root, version)
  mkdirSync(join(tree, 'DEBIAN'), { recursive: true })
  const control = `Package: dpr\nVersion: ${version}\nArchitecture: all\nMaintainer: nobody <nobody@example.org>\nDescription: none\n`
  writeFileSync(join(tree, 'DEBIAN/control'), control)
  const file = join(root, `dpr_${version}_all.deb`)
  execFileSync('dpkg-deb', ['--root-owner-group', '--build', tree, file], { stdio: 'pipe' })
  return file
}

/** Output of apt-get, which never touches the machine's own directories. */
async function apt(...args: string[]): Promise<string> {
  const env = { ...process.env, LC_ALL: 'C', APT_CONFIG: join(host, 'apt.conf') }
  const run = promisify(execFile)('apt-get', args, { env, cwd: host })
  const { stdout, stderr } = await run.catch((error: unknown) => error as { stdout: string; stderr: string })
  return stdout + stderr
}

beforeAll(async () => {
  for (const name of ['etc/apt.conf.d', 'etc/preferences.d', 'etc/sources.list.d', 'lists/partial', 'archives/partial'])
    mkdirSync(join(host, name), { recursive: true })
  writeRepository(folder, [pack('1.0+a')], signingKey(undefined, join(root, 'key'))!)
  await new Promise<void>((resolve) => server.listen(0, '127.0.0.1', resolve))
  writeFileSync(join(host, 'status'), '')
  writeFileSync(
    join(host, 'apt.conf'),
    `Dir::Etc "${host}/etc"; Dir::State "${host}"; Dir::State::lists "${host}/lists"; Dir::State::status "${host}/status";
    Dir::Cache "${host}"; Dir::Log "${host}"; Acquire::http::Proxy "DIRECT"; APT::Sandbox::User "root"; Acquire::Retries "0";`,
  )
  const { port } = server.address() as AddressInfo
  writeFileSync(
    join(host, 'etc/sources.list.d/dpr.sources'),
    `Types: deb\nURIs: http://127.0.0.1:${port}\nSuites: ./\nSigned-By: ${host}/dpr.asc\n`,
  )
  writeFileSync(join(host, 'dpr.asc'), readFileSync(join(folder, 'dpr.asc')))
})

afterAll(() => {
  server.close()
})

describe('a host that trusts the key', { tags: 'long' }, () => {
  test('can install, upgrade and downgrade the package', async () => {
    expect(await apt('update')).not.toMatch(/^[EW]:/mu)
    expect(await apt('download', 'dpr')).not.toMatch(/^[EW]:/mu)
    writeRepository(folder, [pack('1.1')], signingKey(undefined, join(root, 'key'))!)
    await apt('update')
    expect(await apt('install', '--simulate', 'dpr')).toContain('Inst dpr (1.1 DPR:stable [all])')
    expect(await apt('install', '--simulate', 'dpr=1.0+a')).toContain('Inst dpr (1.0+a DPR:stable [all])')
    expect(globSync('*.deb', { cwd: host })).toHaveLength(1)
  })

  test('rejects a tampered package', async () => {
    const file = join(folder, 'dpr_1.1_all.deb')
    writeFileSync(file, readFileSync(file).toReversed())
    expect(await apt('download', 'dpr')).toContain('Hash Sum mismatch')
    expect(globSync('dpr_1.1*.deb', { cwd: host })).toEqual([])
  })

  test.each([
    ['a tampered package index', 'Packages', 'Hash Sum mismatch'],
    ['a tampered signed file', 'InRelease', 'BADSIG'],
    ['a signature from another key', undefined, 'NO_PUBKEY'],
  ])('refuses %s', async (_, name, why) => {
    const key = signingKey(undefined, join(root, name === undefined ? 'other' : 'key'))!
    writeRepository(folder, [pack('2.0')], key)
    if (name !== undefined) {
      const file = join(folder, name)
      writeFileSync(file, readFileSync(file, 'utf8').replace('dpr_2.0', 'dpr_9.0').replace('stable', 'edible'))
    }
    expect(await apt('update')).toContain(why)
    expect(await apt('install', '--simulate', 'dpr')).toContain('Inst dpr (1.1 ')
  })
})

test('the repository contains no secrets', () => {
  expect(
    globSync('**', { cwd: folder, exclude: ['*.deb'] })
      .filter((name) => /^\w/u.test(name))
      .sort(),
  ).toEqual(['InRelease', 'Packages', 'Release', 'Release.gpg', 'dpr.asc'])
  expect(readFileSync(join(folder, 'dpr.asc'), 'utf8')).toMatch(/^-----BEGIN PGP PUBLIC KEY BLOCK-----/u)
})
