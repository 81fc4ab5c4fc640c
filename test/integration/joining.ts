/** Runs `dpr init`, `dpr token` and `dpr join` on the bare hosts of a lab, which share one file system. */
import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { expect } from 'vitest'
import type { CommandResult } from '../../lab/command.ts'
import type { Lab } from '../../lab/lab.ts'
import { DPR } from '../cli/run-dpr.ts'
import { untilStatus } from './hosts.ts'

export function filesOf(lab: Lab, host: string): { directory: string; config: string; key: string } {
  const directory = join(lab.paths(host).directory, 'etc')
  return { directory, config: join(directory, 'config.yaml'), key: join(directory, 'cluster.key') }
}

/** The command line of `dpr` with a host's own name and directories. */
export function dprCommand(lab: Lab, host: string, args: readonly string[], more: readonly string[] = []): string[] {
  const { state, runtime } = lab.paths(host)
  const own = { NAME: host, CONFIG: filesOf(lab, host).config, STATE_DIRECTORY: state, RUNTIME_DIRECTORY: runtime }
  return ['env', ...Object.entries(own).map(([name, value]) => `DPR_${name}=${value}`), ...more, DPR, ...args]
}

/** @param more further variables, each NAME=VALUE */
export function dprOn(
  lab: Lab,
  host: string,
  args: readonly string[],
  more?: readonly string[],
): Promise<CommandResult> {
  return lab.exec(host, dprCommand(lab, host, args, more), { timeoutMs: 600_000 })
}

/** Configures a host with `dpr init`, edits the file, and starts the daemon. */
export async function startFirst(lab: Lab, flags: readonly string[], edit = (text: string) => text): Promise<void> {
  const { directory, config } = filesOf(lab, 'h1')
  expect(await dprOn(lab, 'h1', ['init', '--dir', directory, '--name', 'h1', ...flags])).toMatchObject({ code: 0 })
  writeFileSync(config, edit(readFileSync(config, 'utf8')))
  lab.spawn('h1', dprCommand(lab, 'h1', ['node', 'start']), 'ignore')
  await untilStatus(lab, 'h1', ({ steering }) => steering === 'on')
}

export async function tokenOf(lab: Lab, host: string): Promise<string> {
  const { code, stdout, stderr } = await dprOn(lab, host, ['token'])
  expect(code, stderr).toBe(0)
  return stdout.trim()
}
