/** The encryption stage with which a node starts, from its configuration and its state directory. */
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { expect, it } from 'vitest'
import type { EncryptionScope } from '../../../../../node/base/config/encryption.ts'
import { Warnings } from '../../../../../node/base/warnings.ts'
import { EncryptionSwitch } from '../../../../../node/features/tunnels/wireguard/encryption-switch.ts'
import { linuxFiles } from '../../../../../node/host/linux/files.ts'
import { temporaryDirectory } from '../../../../temporary.ts'
import { memberOf } from '../../../members.ts'

const directory = temporaryDirectory('encryption-switch')
const ignore = (): void => undefined

function stateWith(...files: string[]): string {
  const stateDirectory = mkdtempSync(join(directory, 'state'))
  for (const file of files) writeFileSync(join(stateDirectory, file), 'damaged', { mode: 0o600 })
  return stateDirectory
}

async function start(stateDirectory: string, encryption?: EncryptionScope): Promise<EncryptionSwitch> {
  const config = { stateDirectory, encryption, publishNodeAddress: true, wireguard: { device: 'dprwg0', port: 51_820 } }
  const log = { info: ignore, warn: ignore }
  const started = new EncryptionSwitch({ config, files: linuxFiles, log, warnings: new Warnings(), note: ignore })
  await started.close()
  return started
}

it.each([
  ['a first start', [], 'new'],
  ['an upgrade', ['members.json'], 'pending'],
  ['a damaged stage', ['members.json', 'wireguard.key', 'encryption.json'], 'new'],
])('%s', async (_, files, stage) => {
  expect((await start(stateWith(...files))).stage).toBe(stage)
})

it('a restart changes the stage neither before nor after the switch', async () => {
  const state = stateWith('members.json')
  await start(state)
  writeFileSync(join(state, 'wireguard.key'), '')
  const restarted = await start(state)
  expect(restarted.stage).toBe('pending')
  const members = [memberOf('h1', {}, { self: true }), memberOf('h2', { encryptionStage: 'ready' })]
  restarted.follow({ members, handshakes: new Set(['id-h2']), isAwaiting: false, nowMs: 0 })
  await restarted.close()
  rmSync(join(state, 'wireguard.key'))
  expect((await start(state)).stage).toBe('on')
})

it('removing the key keeps encryption on, and after none the node waits for its cluster', async () => {
  const state = stateWith('members.json')
  const stages = []
  for (const key of ['all', undefined, 'none', undefined] as const) stages.push((await start(state, key)).stage)
  expect(stages).toEqual(['on', 'on', 'off', 'pending'])
})
