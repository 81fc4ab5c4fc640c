/** The upgrade from the last release. replacement.test.ts has the other cases. */
import { it } from 'vitest'
import { NODE_IP, startLab, upgrade } from './replacement.ts'

it('translated flows survive a rolling upgrade from 158457e6 in node-IP mode', async () => {
  await startLab(NODE_IP)
  await upgrade('158457e6')
})
