/** Installs the last commit of this checkout from a git URL, as the manual describes. Needs the npm registry. */
import { execFile } from 'node:child_process'
import { globSync, mkdirSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import { pathToFileURL } from 'node:url'
import { promisify } from 'node:util'
import { expect, test } from 'vitest'
import { PROJECT } from '../../../lab/package/bundle.ts'
import { git } from '../../../lab/package/commit.ts'
import { temporaryDirectory } from '../../temporary.ts'
import { scriptsIn, sectionOf } from './manual-steps.ts'

/** npm installs the development dependencies, builds DPR, and installs the dependencies again. */
const INSTALL_MS = 3_600_000

const root = temporaryDirectory('git-url')
const run = promisify(execFile)

test('npm builds and installs DPR from a git URL', { tags: 'long', timeout: INSTALL_MS }, async () => {
  const script = scriptsIn(sectionOf('installation.md', 'Install with npm'))[0]!
    .replaceAll(/(?<= )\/(?:opt|usr)\//gu, `${root}$&`)
    .replace('URL', `${pathToFileURL(PROJECT).href}#${git('rev-parse', 'HEAD')}`)
  mkdirSync(join(root, 'usr/local/bin'), { recursive: true })
  // npm also applies its fetch timeout to `git clone`, which can take longer than the default on a busy machine.
  const env = { ...process.env, npm_config_prefer_offline: 'true', npm_config_fetch_timeout: String(INSTALL_MS) }
  await run('sh', ['-ec', script], { cwd: root, env })

  // This PATH lacks the checkout's Node.js, so the installation must bring its own.
  const dpr = (...args: string[]) =>
    run(join(root, 'usr/local/bin/dpr'), args, { cwd: root, env: { PATH: '/usr/bin:/bin' } })
  const { version } = JSON.parse(readFileSync(join(PROJECT, 'package.json'), 'utf8')) as { version: string }
  expect((await dpr('--version')).stdout).toContain(`dpr ${version}`)
  await dpr('simulate', '--members', '3', '--duration', '2s', '--plot', 'plot.svg')
  expect(readFileSync(join(root, 'plot.svg'), 'utf8')).toMatch(/^<svg /u)
  expect(globSync('opt/dpr/node_modules/dpr-cluster/dist/**/dpr.bpf.o', { cwd: root })).toHaveLength(1)
})
