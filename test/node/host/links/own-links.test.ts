import { expect, it } from 'vitest'
import { RouterWatch } from '../../../../node/host/links/own-links.ts'

const LINKS: never[] = []

it('routers are re-read without an interface change, and the object is reused while they are unchanged', () => {
  let gateways: string[] = []
  const watch = new RouterWatch(() => ({ addresses: new Set(gateways), macs: new Set() }))
  const none = watch.poll(LINKS, 0)
  gateways = ['10.1.0.254']
  expect(watch.poll(LINKS, 4_000)).toBe(none)
  const found = watch.poll(LINKS, 6_000)
  expect([...found.addresses]).toEqual(gateways)
  expect(watch.poll(LINKS, 60_000)).toBe(found)
})
