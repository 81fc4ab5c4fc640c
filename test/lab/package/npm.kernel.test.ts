/** Tests the `npm pack` tarball, installed with only its dependencies. */
import { execFileSync } from 'node:child_process'
import { mkdirSync, mkdtempSync, readFileSync, rmSync, symlinkSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { dirname, join } from 'node:path'
import { afterAll, beforeAll, expect, it } from 'vitest'
import { PROJECT } from '../../../lab/package/bundle.ts'

const NAME = `npm${process.pid}`
let directory: string

beforeAll(() => {
  directory = mkdtempSync(join(tmpdir(), 'dpr-npm-'))
  const modules = join(directory, 'node_modules')
  const place = join(modules, 'dpr-cluster')
  mkdirSync(place, { recursive: true })
  execFileSync('npm', ['pack', '--silent', '--pack-destination', directory], { cwd: PROJECT })
  execFileSync('sh', ['-c', `tar -xzf '${directory}'/*.tgz --strip-components=1 -C '${place}'`])
  const { dependencies } = JSON.parse(readFileSync(join(place, 'package.json'), 'utf8')) as {
    dependencies: Record<string, string>
  }
  for (const name of [...Object.keys(dependencies), `node-linux-${process.arch}`]) {
    mkdirSync(dirname(join(modules, name)), { recursive: true })
    symlinkSync(join(PROJECT, 'node_modules', name), join(modules, name))
  }
})

afterAll(() => rmSync(directory, { recursive: true, force: true }))

function dpr(...words: string[]): string {
  const program = join(directory, 'node_modules/dpr-cluster/cli/dpr')
  const env = { PATH: process.env['PATH'] }
  return execFileSync(program, words, { cwd: directory, env, encoding: 'utf8', stdio: ['ignore', 'pipe', 'pipe'] })
}

it('a cluster runs with the eBPF datapath', () => {
  try {
    dpr('lab', 'up', '--name', NAME, '--hosts-per-segment', '1')
    const status = JSON.parse(dpr('lab', 'exec', 'h1', '--name', NAME, '--', 'dpr', 'status', '--json')) as object
    expect(status).toMatchObject({ datapath: 'bpf' })
  } finally {
    dpr('lab', 'down', '--name', NAME)
  }
})

it('a simulation renders its charts', () => {
  dpr('simulate', '--members', '3', '--duration', '2s', '--plot', 'plot.svg')
  expect(readFileSync(join(directory, 'plot.svg'), 'utf8')).toMatch(/^<svg /u)
})
