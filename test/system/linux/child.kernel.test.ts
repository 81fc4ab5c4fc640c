import { readlinkSync } from 'node:fs'
import { expect, it } from 'vitest'
import { inTemporaryNamespace } from '../../../datapath/host/dry-run.ts'
import { runFromPath } from '../../../system/linux/program-run.ts'

const LINK = '/proc/thread-self/ns/net'
const LIMITS = { env: { PATH: process.env['PATH'] }, timeoutMs: 300_000, outputBytesMax: 1_000 }

async function expectSameNamespace(): Promise<void> {
  expect((await runFromPath(['readlink', LINK], LIMITS)).stdout.trim()).toBe(readlinkSync(LINK))
}

it("a child has its caller's network namespace, not that of the thread pool", async () => {
  await inTemporaryNamespace(expectSameNamespace)
  await expectSameNamespace()
})
