/** A daemon starts with the configuration, the keys and the state directory that each release has left behind. */
import { chmodSync, copyFileSync, readdirSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { expect, it } from 'vitest'
import { parseDocument } from 'yaml'
import { clusterKeyFile, wireguardPrefix } from '../../lab/files.ts'
import { bareLab } from '../lab/labs.ts'
import { fileOf, RELEASES, WRITTEN_MS } from '../releases/releases.ts'
import { logLines, sh, startedNode, untilStatus } from './hosts.ts'

/** Bans and absent members expire, so the stored times move with the clock. */
const asOfToday = (json: string): string =>
  json.replaceAll(/(?<="(?:seen|saved|wall)Ms": ?)\d+/gu, (ms) => String(Number(ms) - WRITTEN_MS + Date.now()))

it.each(RELEASES)('$release', async ({ release, id, hasBans = false, hasDocument = false }) => {
  const lab = await bareLab({ segments: 1, hostsPerSegment: 1 })
  const paths = lab.paths('h1')
  for (const name of readdirSync(fileOf(release, 'state'))) {
    const content = asOfToday(readFileSync(fileOf(release, `state/${name}`), 'latin1'))
    writeFileSync(join(paths.state, name), content, { encoding: 'latin1', mode: 0o600 })
  }
  copyFileSync(fileOf(release, 'cluster.key'), clusterKeyFile(lab.name))
  chmodSync(clusterKeyFile(lab.name), 0o600)
  const file = parseDocument(readFileSync(fileOf(release, 'floating-vip.yaml'), 'utf8'))
  const changes = {
    clusterKeyFile: clusterKeyFile(lab.name),
    stateDirectory: paths.state,
    runtimeDirectory: paths.runtime,
    encryption: 'all',
    wireguard: { device: `${wireguardPrefix(lab.name)}h1` },
  }
  for (const [key, value] of Object.entries(changes)) file.set(key, value)
  writeFileSync(paths.config, String(file))
  await startedNode(lab, 'h1')

  const status = await untilStatus(lab, 'h1', ({ encryption }) => encryption !== null)
  expect(status).toMatchObject({ id, policy: 'ring' })
  expect(status.encryption!.publicKey).toBe(readFileSync(fileOf(release, 'state/wireguard.pub'), 'utf8').trim())
  expect(await sh(lab, 'h1', 'dpr policy show')).toMatch(/tolerance +0\.2\n/u)
  expect(/198\.51\.100\.7.*guessing/u.test(await sh(lab, 'h1', 'dpr bans'))).toBe(hasBans)
  expect(/h1 .*5 ?%/u.test(await sh(lab, 'h1', 'dpr node weight'))).toBe(hasBans)
  expect(/192\.0\.2\.0\/24.*8000/su.test(await sh(lab, 'h1', 'dpr config show'))).toBe(hasDocument)
  // The first build has stored no records of forgotten members.
  if (release !== '0.1.0-1') expect(await sh(lab, 'h1', 'dpr peers forget h3 --undo; dpr peers')).toMatch(/^h3 /mu)
  expect(readdirSync(paths.state).filter((name) => name.includes('untrusted'))).toEqual([])
  expect(logLines(lab, 'h1').filter((line) => line.level === 'error' && !('code' in line))).toEqual([])
  expect(readFileSync(paths.config, 'utf8')).toBe(String(file))
})
