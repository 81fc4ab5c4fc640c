/** What the `dpr token` commands share: they ask the daemon, and use this node's token file if no daemon runs. */
import { join } from 'node:path'
import { Flags } from '@oclif/core'
import { loadConfig } from '../../node/base/config/config.ts'
import type { ConfigFile } from '../../node/base/config/keys.ts'
import { readClusterKeys } from '../../node/features/members/cluster-keys.ts'
import { TokenStore } from '../../node/features/members/join/token-store.ts'
import { linuxFiles } from '../../node/host/linux/files.ts'
import { CONTROL_SOCKET } from '../../node/interfaces/api/control-client.ts'
import { configFlags } from '../socket-flags.ts'
import { lockCommand } from './command-lock.ts'

export const tokenFlags = { json: Flags.boolean({ summary: 'print JSON' }), ...configFlags }

interface Place {
  config: string | undefined
  socket: string | undefined
}

export function configAt({ config }: Place): ConfigFile {
  return loadConfig({ file: config, env: process.env, flags: {} })
}

/** Waits for a daemon that is starting. */
export async function withTokens<Result>(
  place: Place,
  fromDaemon: (socket: string) => Promise<Result>,
  fromFile: (store: TokenStore, config: ConfigFile) => Result | Promise<Result>,
): Promise<Result> {
  const socket = place.socket ?? join(configAt(place).runtimeDirectory, CONTROL_SOCKET)
  const { answerUnlessGone } = await import('../../node/daemon/stopped-host.ts')
  const answer = await answerUnlessGone(() => fromDaemon(socket))
  if (answer !== undefined) return answer
  const config = configAt(place)
  const { secret } = readClusterKeys(linuxFiles, config)
  const onProblem = (problem: string): void => console.error(`warning: ${problem}`)
  const { stateDirectory } = config
  await using _lock = await lockCommand('token')
  return await fromFile(new TokenStore({ files: linuxFiles, stateDirectory, secret: () => secret, onProblem }), config)
}

/** Formats a Unix time in ms as UTC, to the second. */
export function timeText(atMs: number): string {
  return new Date(atMs).toISOString().replace(/\.\d+Z$/u, 'Z')
}
