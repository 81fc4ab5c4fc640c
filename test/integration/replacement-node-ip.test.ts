/** The upgrade from the last release. It is the case of replacement.test.ts that runs in CI. */
import { it } from 'vitest'
import { NODE_IP, startLab, upgrade } from './replacement.ts'

it('translated flows survive a rolling upgrade from e8f4c2e5 in node-IP mode', async () => {
  await startLab(NODE_IP)
  await upgrade('e8f4c2e5')
})
