import { spawn } from 'node:child_process'
import { existsSync, readFileSync } from 'node:fs'
import { text } from 'node:stream/consumers'
import { describe, expect, it } from 'vitest'

const AUTOGROUP = '/proc/self/autogroup'
const SCRIPT = `
  import { readFileSync } from 'node:fs'
  import { getPriority } from 'node:os'
  import { raisePriority } from '${import.meta.resolve('../../../../node/host/process/priority.ts')}'
  console.log(JSON.stringify([raisePriority(), getPriority(), readFileSync('${AUTOGROUP}', 'utf8')]))`

async function raise(detached: boolean): Promise<unknown> {
  const child = spawn(process.execPath, ['--input-type=module', '--eval', SCRIPT], { detached })
  return JSON.parse(await text(child.stdout))
}

describe.skipIf(!existsSync(AUTOGROUP))('the daemon (needs a kernel with autogroup scheduling)', () => {
  it('raises the priority of its own session', async () => {
    expect(await raise(true)).toEqual([null, -10, expect.stringContaining('nice -10')])
  })

  it("does not change another process's session", async () => {
    const before = readFileSync(AUTOGROUP, 'utf8')
    expect(await raise(false)).toEqual([null, -10, before])
  })
})
