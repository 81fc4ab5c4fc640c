/** Detection of kernel WireGuard, with a script in place of ip(8). */
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { expect, it } from 'vitest'
import { addKernelDevice } from '../../../datapath/host/wireguard.ts'
import { createCommands, type Commands } from '../../../system/linux/command.ts'
import { scratchDirectory } from '../../scratch.ts'

/** The default timeout of these commands is 1 ms. */
function commandsWith(script: string): Commands {
  const directory = scratchDirectory('wireguard')
  writeFileSync(join(directory, 'ip'), `#!/bin/sh\n${script}\n`, { mode: 0o755 })
  return createCommands(`${directory}:/bin:/usr/bin`, 1)
}

it('waits longer for the kernel module than for other commands', async () => {
  expect(await addKernelDevice(commandsWith('exec sleep 0.2'), 'wg')).toBe(true)
})

it('reports a kernel without WireGuard', async () => {
  expect(await addKernelDevice(commandsWith('echo "Error: Unknown device type." >&2; exit 2'), 'wg')).toBe(false)
})

it('does not mistake a timeout for a kernel without WireGuard', async () => {
  const hung = commandsWith('exec sleep 600')
  const withDefaultTimeout: Commands = { ...hung, run: (tool, args) => hung.run(tool, args) }
  await expect(addKernelDevice(withDefaultTimeout, 'wg')).rejects.toThrow('type wireguard: killed after exceeding')
})
