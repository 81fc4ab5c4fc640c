/**
 * A module for `--import` that kills the process just before the n-th call that modifies the disk. With n = 0 it only
 * counts the calls.
 */
import fs from 'node:fs'
import fsPromises from 'node:fs/promises'
import { syncBuiltinESMExports } from 'node:module'

const crashAt = Number(process.env['CRASH_AT'] ?? 0)
let calls = 0

function interpose(owner: object, name: string): void {
  const methods = owner as Record<string, (...args: unknown[]) => unknown>
  const original = methods[name]!
  methods[name] = function interposed(this: unknown, ...args: unknown[]) {
    calls += 1
    if (calls === crashAt) process.kill(process.pid, 'SIGKILL')
    return original.apply(this, args)
  }
}

for (const name of ['openSync', 'writeFileSync', 'fchmodSync', 'fsyncSync', 'closeSync', 'renameSync', 'rmSync'])
  interpose(fs, name)
for (const name of ['open', 'rename', 'rm']) interpose(fsPromises, name)
syncBuiltinESMExports()
process.on('exit', () => process.stdout.write(`CALLS ${calls}\n`))
