/** Tests what `dpr lab` does without some privilege or program. */
import { describe, expect, test } from 'vitest'
import { run } from '../../../lab/command.ts'
import { leftovers } from '../../../lab/teardown.ts'
import { untilPasses } from '../../patience.ts'
import { bareLab, uniqueName } from '../labs.ts'
import { DPR, startDemo } from './run-demo.ts'

/** Runs a command in a private mount namespace, after a change to its mounts. */
const after = (mount: string) => ['unshare', '--mount', 'sh', '-c', `${mount} && exec "$@"`, 'sh']

async function firstLine(wrapper: readonly string[]): Promise<string> {
  const { output } = startDemo(['--name', uniqueName()], wrapper)
  await untilPasses(() => expect(output.stdout).toContain('\n'))
  return output.stdout.split('\n')[0]!
}

describe.each([
  ['no CAP_SYS_ADMIN, CAP_NET_ADMIN, CAP_NET_RAW', ['setpriv', '--bounding-set=-sys_admin,-net_admin,-net_raw']],
  ['no CAP_NET_ADMIN', ['setpriv', '--bounding-set=-net_admin']],
  ['/proc/sys is read-only', after('mount --bind -o ro /proc/sys /proc/sys')],
  ['/run is read-only', after('mount -t tmpfs -o ro none /run')],
  ['no access to /dev/net/tun', after('mount -t tmpfs none /dev/net')],
])('%s', (reason, wrapper) => {
  test('lab up names the reason', async () => {
    const name = uniqueName()
    const { code, stderr } = await run([...wrapper, DPR, 'lab', 'up', '--name', name], { timeoutMs: 120_000 })
    expect(stderr).toContain(`a lab needs more privileges: ${reason};`)
    expect(code).toBe(reason.includes('tun') ? 66 : 65)
    expect(leftovers(name, [])).toEqual([])
  })

  test('the demo is simulated', async () => {
    expect(await firstLine(wrapper)).toBe(`Simulated cluster: ${reason}. For a real one, use root on a host.`)
  })
})

test('lab exec and lab down name the missing capability, and leave the lab running', async () => {
  const { name } = await bareLab({ segments: 1, hostsPerSegment: 1, servers: false })
  const lab = (command: string, ...more: string[]) =>
    run(['setpriv', '--bounding-set=-sys_admin', DPR, 'lab', command, '--name', name, ...more], { timeoutMs: 120_000 })
  const stderr: unknown = expect.stringContaining('no CAP_SYS_ADMIN;')
  expect(await lab('exec', 'h1', 'true')).toMatchObject({ code: 65, stderr })
  expect(await lab('down')).toMatchObject({ code: 67, stderr })
  expect(await lab('status')).toMatchObject({ code: 0 })
})

test('the demo is simulated if a program is missing', async () => {
  const line = await firstLine(after('mount --bind /dev/null "$(PATH=$PATH:/usr/sbin command -v nft)"'))
  expect(line).toBe('Simulated cluster: no nft. For a real one, install nftables.')
})
