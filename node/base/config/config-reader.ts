/**
 * Rereads the configuration file for a running daemon. A file with full lists takes over a second to parse and
 * validate, in which peers would suspect the node, so large files go to a short-lived thread (config-worker.ts).
 */
import { once } from 'node:events'
import { Worker } from 'node:worker_threads'
import { reader } from '../../../system/files/reads.ts'
import { NodeError, type Problem } from '../errors.ts'
import { VERSION } from '../version.ts'
import { parseConfig, readText, type Environment, type FlagValues } from './config.ts'
import type { ConfigFile } from './keys.ts'
import { deepFreeze } from './tree.ts'
import { adaptedWireguardDevice } from './wireguard-device.ts'

/** This much YAML takes about 30 ms. A thread takes ten times as long to start. */
const INLINE_CHARACTERS_MAX = 8_192
const WORKER_URL = new URL(`./config-worker.${import.meta.url.endsWith('.ts') ? 'ts' : 'js'}`, import.meta.url)

export type ConfigRequest = [text: string, name: string, env: Environment, flags: FlagValues, device: string]
export type ConfigResponse = { version: string } & (
  { config: ConfigFile } | { message: string; problems: readonly Problem[] }
)

export function configReader(path: string, env: Environment, flags: FlagValues): () => ConfigFile {
  /** A reload and the checks before and after it read the same text. */
  let last: { text: string; config: Promise<ConfigFile> } | undefined
  const parseLarge = reader<[text: string], ConfigFile>(
    (_, text) => parseConfig(text, path, env, flags),
    (_, text) => (text === last?.text ? last : (last = { text, config: parseInThread(text, path, env, flags) })).config,
  )
  return () => {
    const text = readText(path)
    const code = text.replaceAll(/^ *#.*/gmu, '')
    // Each alias can repeat the whole file.
    if (code.length * code.split('*').length <= INLINE_CHARACTERS_MAX) return parseConfig(text, path, env, flags)
    return parseLarge(path, text)
  }
}

async function parseInThread(text: string, name: string, env: Environment, flags: FlagValues): Promise<ConfigFile> {
  const workerData: ConfigRequest = [text, name, { ...env }, flags, adaptedWireguardDevice()]
  const ask = async () => (await once(new Worker(WORKER_URL, { workerData }), 'message')) as [ConfigResponse]
  const [response] = await ask().catch(() => [])
  // The thread loads the program from the disk, where an upgrade may have replaced it.
  if (response?.version !== VERSION) return parseConfig(text, name, env, flags)
  if ('config' in response) return deepFreeze(response.config)
  throw new NodeError('E_CONFIG_INVALID', response.message, { problems: response.problems })
}
