/** The upgrade from the last release. replacement.test.ts has the other cases. */
import { it } from 'vitest'
import { NODE_IP, startLab, upgrade } from './replacement.ts'

it('translated flows survive a rolling upgrade in node-IP mode', async () => {
  await startLab(NODE_IP)
  await upgrade()
})
