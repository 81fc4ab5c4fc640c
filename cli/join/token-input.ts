/** Reads the token of `dpr join` from its arguments, a file, the environment or standard input, in that order. */
import { createReadStream } from 'node:fs'
import { createInterface } from 'node:readline'
import { Writable, type Readable } from 'node:stream'
import { NodeError, errnoOf } from '../../node/base/errors.ts'
import { decodeText } from '../../node/base/text.ts'
import { hasWholeToken } from '../../node/features/members/join/token.ts'

/** Limit of the input, which may have other text around the token. */
const INPUT_BYTES_MAX = 2_097_152
const VARIABLE = 'DPR_TOKEN'
const SOURCES = `run dpr token on a node of the cluster, and pass its output on stdin, with --token-file or in ${VARIABLE}`

/**
 * Also removes the token from this process's command line and environment, so that neither `ps` nor the daemon and its
 * hooks get it.
 * @param words the arguments; a token with line breaks arrives as several
 * @throws NodeError E_USAGE if there is no token
 */
export async function takeToken(words: readonly string[], file: string | undefined): Promise<string> {
  const variable = process.env[VARIABLE]
  delete process.env[VARIABLE]
  process.title = 'dpr join'
  const argument = words.join('')
  if (argument !== '' && file !== undefined) {
    throw new NodeError('E_USAGE', 'dpr join got both an argument and --token-file', { remedy: 'pass only one' })
  }
  let text: string
  if (argument === '-' || file === '-') text = await fromStandardInput()
  else if (file !== undefined) text = await readAll(createReadStream(file), 'the file in --token-file')
  else text = argument || variable || (await fromStandardInput())
  if (text.trim() === '') throw new NodeError('E_USAGE', 'dpr join got no token', { remedy: SOURCES })
  return text
}

function fromStandardInput(): Promise<string> {
  return process.stdin.isTTY ? prompt() : readAll(process.stdin, 'standard input')
}

async function readAll(stream: Readable, what: string): Promise<string> {
  const chunks: Buffer[] = []
  let bytes = 0
  try {
    for await (const chunk of stream as AsyncIterable<Buffer>) {
      chunks.push(chunk)
      bytes += chunk.length
      if (bytes > INPUT_BYTES_MAX) break
    }
  } catch (error) {
    throw new NodeError('E_USAGE', `cannot read ${what} (${errnoOf(error) ?? 'error'})`, { remedy: SOURCES })
  }
  return decodeText(Buffer.concat(chunks))
}

/** Reads lines without echo, until the token is complete or a line is empty. */
async function prompt(): Promise<string> {
  const output = new Writable({ write: (_chunk, _encoding, done) => done() })
  const lines = createInterface({ input: process.stdin, output, terminal: true, historySize: 0 })
  lines.on('SIGINT', () => process.kill(process.pid, 'SIGINT'))
  process.stderr.write('Paste the output of dpr token, and press Enter (input is hidden): ')
  let text = ''
  for await (const line of lines) {
    text += line
    if (line === '' || hasWholeToken(text)) break
    process.stderr.write('\nThe token is incomplete. Paste the rest, or press Enter: ')
  }
  lines.close()
  process.stderr.write('\n')
  return text
}
