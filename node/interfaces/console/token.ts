/**
 * Loads or generates the console's secrets: the browser's access token, and the reverse proxy's secret. The proxy must
 * identify itself with a secret, because any local user can bypass the proxy and connect to the console directly.
 */
import { randomBytes } from 'node:crypto'
import { join } from 'node:path'
import { NodeError } from '../../base/errors.ts'
import type { Files } from '../../host/files.ts'
import { PROXY_HEADER } from './gate.ts'

const TOKEN_FILE = 'console.token'
/** File with the proxy secret. nginx loads it with `include`, which keeps the secret out of world-readable files. */
const PROXY_FILE = 'console-proxy.conf'
const SECRET_BYTES = 24
const FILE_BYTES_MAX = 256
/** Token format. The length is flexible, because operators may supply their own token. */
const TOKEN = /^([\w-]{16,128})$/u
const PROXY_LINE = new RegExp(`^proxy_set_header ${PROXY_HEADER} "?([\\w-]{16,128})"?;$`, 'iu')

/** Runs a file write. It may hide a failure, and retry later. */
export type Keep = (write: () => Promise<void>) => Promise<void>

const atOnce: Keep = (write) => write()

/** @throws NodeError E_CONSOLE_TOKEN, or any error from `keep` */
export async function loadOrCreateToken(files: Files, stateDirectory: string, keep = atOnce): Promise<string> {
  const file = { path: join(stateDirectory, TOKEN_FILE), harm: 'other users could view the cluster' }
  return (await loadOrCreate(files, { ...file, form: TOKEN, what: 'token', textOf: (token) => token }, keep)).secret
}

export interface ProxySecret {
  secret: string
  /** Path of the file, for nginx to include. */
  path: string
  /** Whether the secret was just generated, in which case no proxy has it yet. */
  isNew: boolean
}

/** @throws NodeError E_CONSOLE_TOKEN, or any error from `keep` */
export async function loadOrCreateProxySecret(
  files: Files,
  stateDirectory: string,
  keep = atOnce,
): Promise<ProxySecret> {
  const path = join(stateDirectory, PROXY_FILE)
  const textOf = (secret: string): string => `proxy_set_header ${PROXY_HEADER} "${secret}";`
  const file = {
    path,
    harm: 'other users could drain this node',
    form: PROXY_LINE,
    what: `line "${textOf('…')}"`,
    textOf,
  }
  return { ...(await loadOrCreate(files, file, keep)), path }
}

interface SecretFile {
  path: string
  /** A clause that describes the risk if other users can read the file. */
  harm: string
  /** Pattern of the file's content. The first group captures the secret. */
  form: RegExp
  what: string
  textOf: (secret: string) => string
}

async function loadOrCreate(
  files: Files,
  { path, harm, form, what, textOf }: SecretFile,
  keep: Keep,
): Promise<{ secret: string; isNew: boolean }> {
  const present = files.readSecret({
    path,
    code: 'E_CONSOLE_TOKEN',
    bytesMax: FILE_BYTES_MAX,
    harm,
    afterRemoval: 'the next start generates a new one',
  })
  if (present === undefined) {
    const secret = randomBytes(SECRET_BYTES).toString('base64url')
    await keep(() => files.replace(path, `${textOf(secret)}\n`, 0o600))
    return { secret, isNew: true }
  }
  const secret = form.exec(Buffer.from(present).toString('latin1').trim())?.[1]
  if (secret === undefined) {
    const remedy = `delete ${path}; the next start generates a new one`
    throw new NodeError('E_CONSOLE_TOKEN', `${path} does not contain a valid ${what}`, { remedy })
  }
  return { secret, isNew: false }
}
