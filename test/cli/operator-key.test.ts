/** Which commands create, keep and copy the operator key. */
import { chmodSync, copyFileSync, existsSync, readFileSync, rmSync, statSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { describe, expect, test } from 'vitest'
import { renderConfig } from '../../cli/config-template.ts'
import { joinedConfig } from '../../cli/join/joined-config.ts'
import { sharedSettings } from '../../node/features/members/join/shared-settings.ts'
import { ensureOperatorKey, readOperatorKey } from '../../cli/operator-key.ts'
import { loadConfig, parseConfig } from '../../node/base/config/config.ts'
import { readDocument, saveDocument } from '../../node/features/configuration/document-file.ts'
import { publicKeyOf, signText, verifyText } from '../../node/features/configuration/operator-key.ts'
import { linuxFiles } from '../../node/host/linux/files.ts'
import { scratchDirectory } from '../scratch.ts'
import { documentOf, marked, TRUST } from '../world/documents.ts'
import { runDpr, runScript } from './run-dpr.ts'

function host() {
  const dir = scratchDirectory('operator-key')
  const file = join(dir, 'config.yaml')
  const init = async (...flags: string[]) => {
    const { exitCode, stderr } = await runDpr([
      'init',
      '--no-probe',
      '--dir',
      dir,
      '--node-address',
      '10.1.0.1',
      ...flags,
    ])
    expect({ exitCode, stderr }).toEqual({ exitCode: 0, stderr: [] })
    return loadConfig({ file, env: {}, flags: {} }).operatorKeys
  }
  return { dir, file, key: join(dir, 'operator.key'), init }
}

describe('dpr init', () => {
  test('creates the key on the founding node, and still trusts it after it was moved away', async () => {
    const { init, key } = host()
    const trusted = await init()
    expect(trusted).toEqual([publicKeyOf(await readOperatorKey(key))])
    expect(statSync(key).mode & 0o777).toBe(0o600)
    rmSync(key)
    expect([await init('--force'), existsSync(key)]).toEqual([trusted, false])
  })

  test('creates none beside a copied cluster key, with --key-only or with --operator-keys', async () => {
    const [first, second, third] = [host(), host(), host()]
    await runDpr(['init', '--dir', first.dir, '--key-only'])
    copyFileSync(join(first.dir, 'cluster.key'), join(second.dir, 'cluster.key'))
    expect(await second.init()).toBeUndefined()
    const given = publicKeyOf(ensureOperatorKey(host().key).key)
    expect(await third.init('--operator-keys', given)).toEqual([given])
    expect([first, second, third].filter(({ key }) => existsSync(key))).toEqual([])
  })

  test("a new cluster in the host's own directory does not inherit a document", { tags: 'long' }, async () => {
    const { dir, file } = host()
    await saveDocument(linuxFiles, dir, { document: documentOf(marked(1)), highest: {} })
    const initIn = (where: string) =>
      runScript(
        `DPR_CONFIG=${file} DPR_STATE_DIRECTORY=${dir} $DPR init --no-probe --dir ${where} --node-address 10.1.0.1`,
      )
    expect((await initIn(host().dir)).stdout).toContain('may be of another cluster')
    expect((await initIn(dir)).stdout).toContain('of an earlier cluster')
    expect(readDocument(linuxFiles, dir)).toBeUndefined()
  })

  test('trusts the key of an interrupted run', async () => {
    const { init, file } = host()
    const trusted = await init()
    rmSync(file)
    expect(await init()).toEqual(trusted)
  })
})

test('a joining node gets the public key, and not the private one', async () => {
  const { init, file, key } = host()
  const trusted = await init()
  const shared = sharedSettings(parseConfig(readFileSync(file, 'utf8'), file))
  const grant = { from: 'h1', key: '', seeds: ['10.1.0.1:7600'], ...shared }
  const joined = joinedConfig(grant, '/etc/dpr/cluster.key', { name: 'h2', 'node-address': '10.1.0.2' }, {})
  expect(parseConfig(renderConfig(joined), 'h2').operatorKeys).toEqual(trusted)
  expect(JSON.stringify(grant)).not.toContain(readFileSync(key, 'utf8').split('\n')[1])
})

test.each(['', 'services:', 'services: []'])('explains why a file with operatorKeys needs services: %j', (line) => {
  const text = `name: a\nnodeAddress: 10.1.0.1\noperatorKeys: [${TRUST.operatorKeys[0]}]\n${line}`
  const remedy = expect.stringContaining('even after dpr config apply')
  expect(() => parseConfig(text, 'c.yaml')).toThrow(
    expect.objectContaining({ problems: expect.arrayContaining([expect.objectContaining({ remedy })]) }),
  )
})

describe('dpr config keygen', () => {
  test('never replaces a key, and reads it from standard input without its line breaks', async () => {
    const { key } = host()
    const keygen = async () => JSON.parse((await runDpr(['config', 'keygen', '--key', key, '--json'])).stdout)
    const [first, second] = [await keygen(), await keygen()]
    expect([first.created, second]).toEqual([true, { ...first, created: false }])
    const piped = await runScript(`tr '\\n' ' ' <${key} | $DPR config keygen --key -`)
    expect(piped.stdout.trim()).toBe(first.publicKey)
  })

  test.each([
    ['other content', (key: string) => writeFileSync(key, 'secret'), 'does not contain an operator key'],
    ['mode 0644', (key: string) => chmodSync(key, 0o644), 'accessible to other users'],
  ])('refuses a file with %s', async (_name, damage, message) => {
    const { key } = host()
    ensureOperatorKey(key)
    damage(key)
    const { exitCode, stderr } = await runDpr(['config', 'keygen', '--key', key])
    expect([exitCode, stderr.join()]).toEqual([94, expect.stringContaining(message)])
  })
})

test('a signature holds for one text, purpose and signer', () => {
  const [{ key }, other] = [ensureOperatorKey(host().key), publicKeyOf(ensureOperatorKey(host().key).key)]
  const signed = signText(key, 'document', 'text')
  const trusted = [signed.signer, other]
  expect([
    verifyText(signed, 'document', trusted),
    verifyText(signed, 'document', [other]),
    verifyText(signed, 'rotation', trusted),
    verifyText({ ...signed, text: 'test' }, 'document', trusted),
    verifyText({ ...signed, signer: other }, 'document', trusted),
  ]).toEqual(['valid', 'untrusted', 'forged', 'forged', 'forged'])
})
