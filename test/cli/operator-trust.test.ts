/** `dpr join` gives an existing configuration the cluster's operator keys. */
import { mkdtempDisposableSync, readFileSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { expect, test } from 'vitest'
import { trustOperatorKeys } from '../../cli/join/operator-trust.ts'
import { loadConfig } from '../../node/base/config/config.ts'
import { publicKeyOf } from '../../node/features/configuration/operator-key.ts'
import { keyOf } from '../world/documents.ts'

const [A, B, STAGING] = ['a', 'b', 'staging'].map((seed) => publicKeyOf(keyOf(seed)))

test.each([
  ['no key', '', false, [A, B]],
  ['no key, as dpr init writes it', '# operatorKeys: ["ed25519:…"]\n', false, [A, B]],
  ['an empty list', 'operatorKeys: [] # none\n', false, [A, B]],
  ['a list without indentation', `operatorKeys:\n- ${STAGING}\ncapacity: 2\n`, false, [A, B]],
  ["another cluster's key", `operatorKeys:\n  - ${STAGING}\n`, true, [A, B]],
  ['one of the keys before its first start', `operatorKeys: ["${A}"]\n`, false, [A, B]],
  ['one of the keys, and has served', `operatorKeys: ["${A}"]\n`, true, [A]],
])('a node that trusts %s', (_, line, hasServed, expected) => {
  using directory = mkdtempDisposableSync(join(tmpdir(), 'dpr-trust-'))
  const file = join(directory.path, 'config.yaml')
  const rest = `name: h1\n# mine\nnodeAddress: 10.1.0.1\npublishedRanges: [10.1.0.96/28]\nstateDirectory: ${directory.path}\n`
  writeFileSync(file, `${rest}services: [{protocol: tcp, port: 80}]\n${line}`)
  if (hasServed) writeFileSync(join(directory.path, 'members.json'), '{}')
  const load = () => loadConfig({ file, env: {}, flags: {} })
  trustOperatorKeys(file, load(), [A, B])
  expect(load().operatorKeys).toEqual(expected)
  expect(readFileSync(file, 'utf8')).toContain(rest)
})
