/** The load source of files that name none. */
import { expect, test } from 'vitest'
import { parseConfig } from '../../../../node/base/config/config.ts'

const HOST =
  'name: h1\nnodeAddress: 10.1.0.1\npublishedRanges: [10.1.0.96/28]\nservices: [{ protocol: tcp, port: 80 }]\n'

test.each([
  ['', 'requests'],
  ['policy: { tolerance: 0.1 }\nload: { refuseAboveMs: 900 }', 'requests'],
  ['load: { countConnections: false, push: false, timeoutMs: 400 }', 'requests'],
  ['load: { fullAt: 200 }', 'flows'],
  ['policy: { minLoad: 0 }', 'flows'],
  ['policy: { minLoad: 0.5 }\nload: { source: requests, fullAt: 200 }', 'requests'],
])('%j has the load source %s', (keys, source) => {
  expect(parseConfig(HOST + keys, 'c.yaml').load.source).toBe(source)
})
