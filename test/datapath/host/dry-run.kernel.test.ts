/** The dry run tests the running kernel, reports failures, and returns the thread to its original namespace. */
import { chmodSync, readlinkSync, writeFileSync } from 'node:fs'
import { delimiter, join } from 'node:path'
import { afterEach, beforeEach, expect, it } from 'vitest'
import { createCommands, systemPath } from '../../../system/linux/command.ts'
import { dryRun } from '../../../datapath/host/dry-run.ts'
import { scratchDirectory } from '../../scratch.ts'

const namespace = () => readlinkSync('/proc/thread-self/ns/net')

let directory: string
let home: string
beforeEach(() => {
  directory = scratchDirectory('dry-run')
  home = namespace()
})
afterEach(() => {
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
