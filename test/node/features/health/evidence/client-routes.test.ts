import { expect, it } from 'vitest'
import { ClientRoutes } from '../../../../../node/features/health/evidence/client-routes.ts'

it('finds no route, instead of ending the daemon, while the interfaces cannot be read', () => {
  const addresses = (): never => {
    throw new Error('EMFILE')
  }
  const routes = new ClientRoutes({ addresses } as never)
  expect(routes.to({ address: '10.1.0.101', preferredOwners: [] }, { nowMs: 0 } as never)).toBeUndefined()
})
