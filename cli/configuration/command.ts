/** The flags and the output that `dpr config apply`, `rollback` and `reset` share. */
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { Flags, type Command, type Interfaces } from '@oclif/core'
import { configFileOf, loadValidSections } from '../../node/base/config/config.ts'
import { ERROR_CODES } from '../../node/base/error-codes.ts'
import { NodeError } from '../../node/base/errors.ts'
import { someOf } from '../../node/base/format.ts'
import { CONFIG_QUERY_MS_MAX } from '../../node/base/schema/config-api.ts'
import { escapeInvisible } from '../../node/base/text.ts'
import { CONTROL_SOCKET, controlGet, controlPost } from '../../node/interfaces/api/control-client.ts'
import { operatorKeyFileBeside, operatorKeyFlag, readOperatorKey } from '../operator-key.ts'
import { jsonText } from '../output.ts'
import { milliseconds } from '../quantities.ts'
import { configFlags } from '../socket-flags.ts'
import { changeServices, type Change, type ChangeOptions, type ChangeResult } from './change.ts'
import { grouped } from './preconditions.ts'
import type { Daemon } from './progress.ts'

/** The operator needs the names of more nodes that are away than other lists show. */
const AWAY_NAMES_MAX = 32

export const changeFlags = {
  'dry-run': Flags.boolean({ summary: 'show the difference and validate it on every node, but change nothing' }),
  force: Flags.boolean({
    summary: "proceed even if a working service would lose all its nodes, or a peer's file its access lists",
  }),
  key: operatorKeyFlag,
  skip: Flags.string({
    summary: 'neither ask nor wait for this node',
    helpValue: 'NODE',
    multiple: true,
    multipleNonGreedy: true,
    delimiter: ',',
  }),
  timeout: Flags.string({ summary: 'how long to wait for the nodes to confirm', helpValue: 'TIME', default: '30s' }),
  json: Flags.boolean({ summary: 'print the result as JSON' }),
  ...configFlags,
}

export function daemonOf({
  socket,
  config = configFileOf(process.env),
}: Record<keyof typeof configFlags, string | undefined>): Daemon {
  const path = socket ?? join(loadValidSections(config, process.env).runtimeDirectory, CONTROL_SOCKET)
  return {
    get: (route) => controlGet(path, route),
    post: (route, body) => controlPost(path, route, body, CONFIG_QUERY_MS_MAX),
  }
}

export async function runChange(
  command: Command,
  change: Change,
  flags: Interfaces.InferredFlags<typeof changeFlags>,
  onApplied?: ChangeOptions['onApplied'],
): Promise<void> {
  const dryRun = flags['dry-run']
  const print = (lines: readonly string[]): void => {
    if (!flags.json && lines.length > 0) command.log(lines.map(escapeInvisible).join('\n'))
  }
  const result = await changeServices(daemonOf(flags), change, {
    dryRun,
    force: flags.force,
    skip: flags.skip ?? [],
    timeoutMs: milliseconds('timeout', flags.timeout),
    nowMs: () => performance.now(),
    sleep,
    onDiff: print,
    onApplied,
    key() {
      const key = readOperatorKey(flags.key ?? operatorKeyFileBeside(flags.config))
      return dryRun && flags.key === undefined ? key.catch(() => undefined) : key
    },
  })
  if (flags.json) command.log(jsonText(result))
  print(resultLines(result))
  const { remedy } = ERROR_CODES.E_APPLY_UNCONFIRMED
  const summary = `version ${result.version} is published but not confirmed`
  const problems = grouped(
    result.nodes.flatMap(({ name, state, why }) =>
      state === 'pending' ? { name, message: `${summary}: ${why}`, remedy } : [],
    ),
  )
  if (problems.length > 0 && !dryRun && result.version !== null)
    throw new NodeError('E_APPLY_UNCONFIRMED', summary, { problems })
}

function resultLines(result: ChangeResult): string[] {
  const isFirst = result.changed && !result.dryRun && result.version === 1
  const away = Map.groupBy(
    result.nodes.filter(({ state }) => state === 'away'),
    ({ why }) => why,
  )
  return [
    ...result.warnings.map((warning) => `warning: ${warning}`),
    headline(result),
    ...(isFirst ? ['The services in config.yaml are no longer in force; dpr config reset returns to them.'] : []),
    ...[...away].map(
      ([why, nodes]) =>
        `away: ${someOf(
          nodes.map(({ name }) => name),
          AWAY_NAMES_MAX,
        )} (${why})`,
    ),
    ...(away.size > 0 && !result.dryRun ? ['A node that is away catches up by itself as soon as it can.'] : []),
  ]
}

function headline({ changed, dryRun, version, source, nodes }: ChangeResult): string {
  const done = nodes.filter(({ state }) => state === 'in-force' || state === 'validated').map(({ name }) => name)
  const where = done.length === 0 ? 'no node yet' : someOf(done)
  if (dryRun) return changed ? `dry run: valid on ${where}; nothing was applied` : 'dry run: no changes'
  const state = `${source === 'files' ? 'the local file' : `version ${version}`} is in force on ${where}`
  return changed ? state : `no changes: ${state}`
}
