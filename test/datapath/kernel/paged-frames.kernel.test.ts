/** Tests decapsulation of frames whose headers are not in the linear area, as on virtual NICs. */
import { execFileSync } from 'node:child_process'
import { join } from 'node:path'
import { expect, test } from 'vitest'

test('tunnel packets with nonlinear headers are decapsulated', () => {
  const program = join(import.meta.dirname, 'paged-frames-main.ts')
  const heard = execFileSync('unshare', ['--net', process.execPath, program], { encoding: 'utf8' })
  expect(JSON.parse(heard)).toEqual(['ipip', 'udp'])
})
