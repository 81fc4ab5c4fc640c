/** The dry run tests the running kernel, reports failures, and returns the thread to its original namespace. */
import { chmodSync, mkdtempSync, readlinkSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { delimiter, join } from 'node:path'
import { afterEach, beforeEach, expect, it } from 'vitest'
import { createCommands, systemPath } from '../../../datapath/linux/command.ts'
import { dryRun } from '../../../datapath/host/dry-run.ts'

const namespace = () => readlinkSync('/proc/thread-self/ns/net')

let directory: string
let home: string
beforeEach(() => {
  directory = mkdtempSync(join(tmpdir(), 'dpr-dry-run-'))
  home = namespace()
})
afterEach(() => {
  rmSync(directory, { recursive: true, force: true })
  expect(namespace()).toBe(home)
})

it.each([1, 4])('finds all required kernel features for %i workers', async (workers) => {
  expect(await dryRun(createCommands(), workers)).toEqual({})
})

it('reports the error of a failed step', async () => {
  const tc = join(directory, 'tc')
  writeFileSync(tc, '#!/bin/sh\necho "Error: Specified qdisc kind is unknown." >&2\nexit 2\n')
  chmodSync(tc, 0o755)
  const { failure } = await dryRun(createCommands(`${directory}${delimiter}${systemPath()}`), 1)
  expect(failure).toMatchObject({ code: 'E_HOST_COMMAND', message: expect.stringContaining('qdisc kind is unknown') })
})
