import type { IncomingHttpHeaders } from 'node:http'
import { describe, expect, it } from 'vitest'
import { Gate, type AccessType } from '../../../../node/interfaces/console/gate.ts'

const TOKEN = 'a-token-of-24-letters-xx'
const LISTEN = '10.1.0.1:9601'
const HERE = { host: LISTEN }
const authorization = `Bearer ${TOKEN}`

const cases: { name: string; headers: IncomingHttpHeaders; wish?: AccessType; found: number | undefined }[] = [
  { name: 'static files without a token', headers: HERE, wish: 'page', found: undefined },
  { name: 'cluster data without a token', headers: HERE, found: 401 },
  { name: 'a wrong token', headers: { ...HERE, authorization: 'Bearer x' }, found: 401 },
  {
    name: 'a wrong token of the same length',
    headers: { ...HERE, authorization: `${authorization.slice(0, -1)}y` },
    found: 401,
  },
  { name: 'the correct token', headers: { ...HERE, authorization }, found: undefined },
  { name: 'localhost through an SSH tunnel', headers: { host: 'localhost:1234', authorization }, found: undefined },
  { name: 'a configured host name', headers: { host: 'DPR.example.org', authorization }, found: undefined },
  { name: 'an unknown host name (DNS rebinding)', headers: { host: 'evil.example:9601', authorization }, found: 403 },
  { name: 'static files with an unknown host name', headers: { host: 'evil.example:9601' }, wish: 'page', found: 403 },
  { name: 'without a name', headers: { authorization }, found: 403 },
  { name: 'a same-origin request', headers: { ...HERE, authorization, origin: `http://${LISTEN}` }, found: undefined },
  {
    name: 'an origin on another port',
    headers: { ...HERE, authorization, origin: 'http://10.1.0.1:8080' },
    found: 403,
  },
  {
    name: 'a cross-site request',
    headers: { ...HERE, authorization, origin: 'https://evil.example' },
    found: 403,
  },
  {
    name: 'a same-origin request through a proxy that strips the port',
    headers: { host: 'dpr.example.org', authorization, origin: 'https://dpr.example.org:8443', 'dpr-page': '1' },
    found: undefined,
  },
  {
    name: 'a static file through a proxy that strips the port',
    headers: { host: 'dpr.example.org', origin: 'http://dpr.example.org:8080' },
    wish: 'page',
    found: undefined,
  },
  {
    name: 'a cross-site request with the page header',
    headers: { ...HERE, authorization, origin: 'https://evil.example', 'dpr-page': '1' },
    found: 403,
  },
  { name: 'an opaque origin', headers: { ...HERE, authorization, origin: 'null' }, found: 403 },
]

describe('console access control', () => {
  it.each(cases)('$name: $found', ({ headers, wish = 'look', found }) => {
    const gate = new Gate({ listen: LISTEN, names: ['dpr.example.org'], token: TOKEN })
    expect(gate.rejection(headers, wish)?.statusCode).toBe(found)
  })

  it('behind a proxy, allows reads without a token but rejects other sites', () => {
    const gate = new Gate({ listen: '127.0.0.1:9601', names: ['dpr.example.org'], token: undefined })
    expect(gate.rejection({ host: 'dpr.example.org' }, 'look')).toBeUndefined()
    expect(gate.rejection({ host: 'evil.example' }, 'look')?.statusCode).toBe(403)
  })

  it.each([
    { name: 'a request that bypasses the proxy', given: undefined, found: 403 },
    { name: 'with another secret', given: 'the-secret-of-the-proxX', found: 403 },
    { name: 'a request with a second secret header', given: 'x, the-secret-of-the-proxy', found: 403 },
    { name: 'through the proxy', given: 'the-secret-of-the-proxy', found: undefined },
  ])('an action behind a proxy, $name: $found', ({ given, found }) => {
    const secrets = { token: undefined, proxySecret: 'the-secret-of-the-proxy' }
    const gate = new Gate({ listen: '127.0.0.1:9601', names: [], ...secrets })
    const headers = { host: 'localhost', ...(given !== undefined && { 'dpr-proxy-secret': given }) }
    expect(gate.rejection(headers, 'act')?.statusCode).toBe(found)
    expect(gate.rejection(headers, 'look')).toBeUndefined()
  })

  it('rejects all actions if there is no token and no proxy secret', () => {
    const gate = new Gate({ listen: '127.0.0.1:9601', names: [], token: undefined })
    expect(gate.rejection({ host: 'localhost', 'dpr-proxy-secret': 'undefined' }, 'act')?.statusCode).toBe(403)
  })
})
