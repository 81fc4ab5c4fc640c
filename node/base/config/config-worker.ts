/** The thread of config-reader.ts: validates one configuration, and exits. */
import { parentPort, workerData } from 'node:worker_threads'
import { NodeError } from '../errors.ts'
import { VERSION as version } from '../version.ts'
import type { ConfigRequest, ConfigResponse } from './config-reader.ts'
import { parseConfig } from './config.ts'

function respond([text, name, env, flags, device]: ConfigRequest): ConfigResponse {
  try {
    return { version, config: parseConfig(text, name, env, flags, () => device) }
  } catch (error) {
    if (!(error instanceof NodeError)) throw error
    return { version, message: error.message, problems: error.problems }
  }
}

parentPort!.postMessage(respond(workerData as ConfigRequest))
