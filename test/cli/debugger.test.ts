/**
 * SIGUSR1, which log rotation sends to daemons, opens the Node.js debugger by default. Any user who connects to it
 * gains the process's privileges.
 */
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { createServer, type Server } from 'node:net'
import { join } from 'node:path'
import { expect, onTestFinished, test } from 'vitest'
import { temporaryDirectory } from '../temporary.ts'
import { DPR } from './run-dpr.ts'

const MAIN = join(import.meta.dirname, '../../cli/main.ts')

const directory = temporaryDirectory('debugger')

/** Starts a server that accepts and never answers: a command that asks there waits for five seconds. */
async function silentServer(path: string): Promise<Server> {
  const server = createServer()
  server.listen(path)
  await once(server, 'listening')
  onTestFinished(() => void server.close())
  return server
}

test.concurrent.each([
  ['launcher', [DPR]],
  ['main', [process.execPath, MAIN]],
])('started through its %s, a command ignores SIGUSR1 and opens no debugger', async (name, [program, ...args]) => {
  const socket = join(directory, name)
  const server = await silentServer(socket)
  const command = spawn(program!, [...args, 'peers', '--socket', socket], { stdio: ['ignore', 'ignore', 'pipe'] })
  let stderr = ''
  command.stderr.on('data', (chunk: Buffer) => (stderr += chunk.toString()))
  await once(server, 'connection')
  command.kill('SIGUSR1')
  const [code] = (await once(command, 'close')) as [number | null]
  // Standard error has no other line: Node would say there where its debugger listens.
  expect({ code, stderr }).toEqual({ code: 22, stderr: expect.stringMatching(/^dpr: E_CONTROL_FAILED: .*\n$/u) })
})
