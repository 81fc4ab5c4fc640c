/** The example systemd units: whether systemd accepts them, and what they do on stop. */
import { execFileSync, spawn, spawnSync } from 'node:child_process'
import { once } from 'node:events'
import { chmodSync, mkdirSync, readFileSync, symlinkSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { describe, expect, it, onTestFinished } from 'vitest'
import { scratchDirectory } from '../scratch.ts'

const DOCS = join(import.meta.dirname, '../../docs')
const UNITS = ['dpr.service', 'dpr-shutdown.service'] as const
const PROGRAM = '/usr/local/bin/dpr'
const hasSystemd = spawnSync('systemd-analyze', ['--version']).status === 0

function unit(name: string): string {
  return readFileSync(join(DOCS, name), 'utf8')
}

/** Complaints of systemd, with these units enabled beside a web server that has this line in its unit. */
function complaints(line: string, change: (text: string) => string = (text) => text): string {
  const path = scratchDirectory('units')
  const wants = join(path, 'multi-user.target.wants')
  mkdirSync(wants)
  const web = `[Unit]\n${line}\n[Service]\nExecStart=/bin/true\n`
  for (const [name, text] of [
    ['web.service', web],
    ...[...UNITS, 'dpr-boot.service'].map((name) => [name, change(unit(name))]),
  ] as const) {
    writeFileSync(join(path, name), text.replaceAll(PROGRAM, '/bin/true'))
    symlinkSync(`../${name}`, join(wants, name))
  }
  const env = { ...process.env, SYSTEMD_UNIT_PATH: `${path}:` }
  const { stderr } = spawnSync('systemd-analyze', ['verify', 'multi-user.target'], { env, encoding: 'utf8' })
  return stderr
    .split('\n')
    .filter((said) => /dpr|web\.service/u.test(said))
    .join('\n')
}

describe.skipIf(!hasSystemd)('systemd (needs systemd-analyze)', () => {
  it.each(['After=dpr.service', 'Before=dpr.service', ''])('accepts the units next to a server with "%s"', (line) =>
    expect(complaints(line)).toBe(''),
  )

  it("detects an ordering cycle if the daemon's unit and a server wait for each other", () => {
    const waits = (text: string) => text.replace('After=network-online.target', 'After=multi-user.target')
    expect(complaints('After=dpr.service', waits)).toContain('Found ordering cycle')
  })
})

describe.each(UNITS)('when systemd stops %s', (name) => {
  const [, script] = /^ExecStop=-\/bin\/sh -c '(.+)'$/mu.exec(unit(name))!
  const STOPPED = [...(name === 'dpr.service' ? ['SIGINT'] : []), 'dpr node stop']

  /** Signals and commands that the node gets where the system is in this state, and has this job for shutdown.target. */
  async function toldIn(state: string, job = ''): Promise<string[]> {
    const path = scratchDirectory('units')
    const program = (file: string, text: string): void => {
      writeFileSync(join(path, file), `#!/bin/sh\n${text}\n`)
      chmodSync(join(path, file), 0o755)
    }
    program('systemctl', `case $1 in list-jobs) printf '${job}' ;; *) echo ${state}; exit 1 ;; esac`)
    program('dpr', 'echo "dpr $*"')
    const node = spawn('sh', ['-c', 'trap "echo SIGINT; exit" INT; echo there; while :; do sleep 0.05; done'])
    onTestFinished(() => void node.kill('SIGKILL'))
    let said = ''
    node.stdout.on('data', (chunk: Buffer) => (said += chunk.toString()))
    await once(node.stdout, 'data')
    const env = { PATH: `${path}:${process.env['PATH']}`, MAINPID: String(node.pid) }
    const output = execFileSync('/bin/sh', ['-c', script!.replaceAll(PROGRAM, 'dpr')], { env, encoding: 'utf8' })
    if (name === 'dpr.service' && output !== '') await once(node, 'close')
    return [...said.split('\n'), ...output.split('\n')].filter((line) => line !== '' && line !== 'there')
  }

  it('the node stops completely on host shutdown, and otherwise keeps serving', async () => {
    expect(await toldIn('running')).toEqual([])
    expect(await toldIn('degraded')).toEqual([])
    // The servers may end at the same moment, so the signal is there before the command has started.
    expect(await toldIn('stopping')).toEqual(STOPPED)
  })

  it('the node also stops on a shutdown during boot', async () => {
    expect(await toldIn('starting')).toEqual([])
    expect(await toldIn('starting', '1234 shutdown.target start waiting\\n')).toEqual(STOPPED)
  })
})

it('the daemon may lock the memory that eBPF maps need on older kernels', () => {
  expect(unit('dpr.service')).toMatch(/^LimitMEMLOCK=infinity$/mu)
})
