/** `dpr config show` without a daemon, and the input that `dpr config apply` refuses before it needs one. */
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { expect, test } from 'vitest'
import { stringify } from 'yaml'
import { findOrigin } from '../../cli/configuration/origin.ts'
import { parseServicesFile } from '../../node/base/config/services-file.ts'
import { saveDocument } from '../../node/features/configuration/document-file.ts'
import { linuxFiles } from '../../node/host/linux/files.ts'
import { scratchDirectory } from '../scratch.ts'
import { documentOf } from '../world/documents.ts'
import { runDpr, runScript } from './run-dpr.ts'

const web = (port: number) => [{ protocol: 'tcp', port }]

function stoppedNode() {
  const dir = scratchDirectory('config-apply')
  const env = { DPR_CONFIG: join(dir, 'config.yaml') }
  const addresses = { nodeAddress: '10.1.0.1', publishedRanges: ['10.1.0.96/28'], published: ['10.1.0.101'] }
  const directories = { stateDirectory: dir, runtimeDirectory: join(dir, 'run') }
  writeFileSync(env.DPR_CONFIG, stringify({ name: 'h1', services: web(80), ...addresses, ...directories }))
  return { dir, env }
}

test('show prints the file or the stored document as apply reads it', { tags: 'long' }, async () => {
  const { dir, env } = stoppedNode()
  const show = (...flags: string[]) => runDpr(['config', 'show', ...flags], env)
  expect(parseServicesFile((await show()).stdout, 'output')).toEqual(web(80))
  await saveDocument(linuxFiles, dir, { document: documentOf(web(81)), highest: {} })
  expect((await show()).stdout).toMatch(/^# version 1 /u)
  for (const { stdout } of [await show(), await show('--json')]) {
    expect(parseServicesFile(stdout, 'output')).toEqual(web(81))
    expect(findOrigin(stdout)).toMatchObject({ version: 1, checksum: expect.any(String) })
  }
  writeFileSync(env.DPR_CONFIG, '\nservices: [', { flag: 'a' })
  expect(parseServicesFile((await show()).stdout, 'output')).toEqual(web(81))
  writeFileSync(join(dir, 'document.json'), '{')
  expect(await show()).toMatchObject({ stdout: '', stderr: [expect.stringContaining('unusable')] })
})

test.for([
  ['empty input', 'true | "$DPR" config apply -', /E_CONFIG_INVALID: standard input is empty/u],
  ['endless input', '"$DPR" config apply - </dev/zero', /E_CONFIG_INVALID: standard input is too large/u],
  ['two uses of standard input', 'true | "$DPR" config apply - --key -', /E_USAGE/u],
  [
    'a timeout without a unit',
    'echo "services: [{ protocol: tcp, port: 80 }]" | "$DPR" config apply - --timeout 5',
    /E_USAGE: --timeout is "5"/u,
  ],
] as const)('apply refuses %s', { tags: 'long' }, async ([, script, error]) => {
  expect((await runScript(script, stoppedNode().env)).stderr).toEqual([expect.stringMatching(error)])
})
