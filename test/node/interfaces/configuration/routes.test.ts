/** The routes of the shared document on Kubernetes. test/world/config-apply.test.ts covers other nodes. */
import { expect, test } from 'vitest'
import { serveConfig } from '../../../../node/interfaces/configuration/routes.ts'

test('on Kubernetes, the first request of every command is refused', () => {
  const { routes } = serveConfig({ file: () => ({ kubernetes: {} }) } as never)
  expect(() => routes['/v1/config']!.get!({}, undefined as never)).toThrow('on Kubernetes')
  expect(() => routes['/v1/config']!.post!({})).toThrow('on Kubernetes')
})
