/** Checks that the reference documents exactly the keys, defaults, commands, flags, events and routes in the code. */
import { readFileSync } from 'node:fs'
import { basename } from 'node:path'
import { describe, expect, test } from 'vitest'
import { z } from 'zod'
import { COMMANDS } from '../../cli/commands.ts'
import { linuxFiles } from '../../node/host/linux/files.ts'
import type { Routes } from '../../node/host/servers.ts'
import { actionRoutes, queryRoutes, vipRoutes } from '../../node/interfaces/api/routes.ts'
import { healthRoutes } from '../../node/interfaces/api/health-routes.ts'
import { rotationRoutes } from '../../node/interfaces/api/rotation-routes.ts'
import { banRoutes } from '../../node/interfaces/api/ban-routes.ts'
import { parseConfig } from '../../node/base/config/config.ts'
import { DaemonConsole } from '../../node/daemon/console.ts'
import { EVENT_TYPES } from '../../node/base/event-log.ts'
import { checkedServices } from '../../node/features/health/checks/checked-services.ts'
import { valueFullAt } from '../../node/features/health/load/own-load.ts'
import { configSchema, LOAD_SOURCES, flowsFullAt } from '../../node/base/config/keys.ts'
import { serveConfig } from '../../node/interfaces/configuration/routes.ts'
import { serveTokens } from '../../node/interfaces/configuration/token-routes.ts'
import { convergenceRoutes } from '../../node/interfaces/convergence/convergence.ts'
import { clusterQueryRoutes } from '../../node/interfaces/cluster-query/routes.ts'
import { pathTestRoutes } from '../../node/interfaces/doctor/path-test.ts'
import { serviceTableOf } from '../../node/state/services/table.ts'
import { PAGES, TABLES, filled, tablesIn, topicText } from './reference.ts'

const configDoc = topicText('config')
const cliDoc = topicText('cli')

describe('tables', () => {
  test.each(PAGES.map((page) => [basename(page), page]))('%s is up to date', (_name, page) => {
    expect(readFileSync(page, 'utf8'), 'out of date: run npm run reference').toBe(filled(page))
  })

  test('each table appears on exactly one page', () => {
    expect(PAGES.flatMap(tablesIn).toSorted()).toEqual(Object.keys(TABLES).toSorted())
  })

  test('all rows of a table have the same number of cells', () => {
    for (const [name, text] of Object.entries(TABLES)) {
      const widths = text
        .trimEnd()
        .split('\n')
        .map((line) => line.split(' | ').length)
      expect(new Set(widths).size, name).toBe(1)
    }
  })
})

describe('configuration reference', () => {
  const keyTables = configDoc.match(/^<!-- table: keys\b.*?^<!-- end -->$/gmsu)!.join('\n')
  const rows = [...keyTables.matchAll(/^\| `([^`]+)` \| (.*?) \| (.*?) \|/gmu)]

  test('lists exactly the keys in the schema', () => {
    const documented = rows.map(([, key]) => key!)
    const leaves = schemaKeys(configSchema, '')
    expect(documented.toSorted()).toEqual(leaves.toSorted())
  })

  test('gives a default for optional keys only', () => {
    const without = rows.filter(([, , , text]) => text === '').map(([, key]) => key!)
    const items = [
      'services[].protocol',
      'attachments[].interface',
      'kubernetes.pools[].name',
      'kubernetes.pools[].addresses',
      // These keys are required within an optional section.
      'floatingIps.provider',
      'floatingIps.addresses',
      'names.records',
    ]
    expect(without.toSorted()).toEqual(['name', 'nodeAddress', 'services', ...items].toSorted())
  })

  const minimal = (more = '', service = '') =>
    parseConfig(
      `name: h1\nnodeAddress: 10.1.0.1\npublishNodeAddress: true\n` +
        `services: [{ protocol: tcp, port: 80${service} }]\n${more}`,
      'minimal',
    )
  const onKubernetes = parseConfig(
    '{ name: h1, nodeAddress: 10.1.0.1, publishedRanges: [10.1.0.96/28], kubernetes: {} }',
    'minimal',
  )
  const statedOf = (key: string) => rows.find(([, other]) => other === key)![3]!
  /** Whether a default is a single value rather than a description. */
  const isLiteral = (text: string) => /^`[^`]*`$/u.test(text)
  const asText = (value: unknown) => (typeof value === 'string' ? value : JSON.stringify(value))

  test('gives the actual defaults', () => {
    const stated = rows.filter(([, key, , text]) => isLiteral(text!) && !key!.includes('[]'))
    expect(stated.length).toBeGreaterThan(15)
    for (const [, key, , text] of stated) {
      const names =
        'names: { server: 10.1.0.53, zone: example.org, records: [example.org], keyFile: /etc/dpr/names.key }'
      const floatingIps = 'floatingIps: { provider: hetzner, addresses: [203.0.113.10] }'
      const config = key!.startsWith('kubernetes.') ? onKubernetes : minimal(`${names}\n${floatingIps}`)
      const value = key!.split('.').reduce<unknown>((at, step) => (at as Record<string, unknown>)[step], config)
      expect(`${key} ${asText(value)}`).toBe(`${key} ${text!.slice(1, -1)}`)
    }
  })

  test('gives the actual health check defaults', () => {
    const config = minimal('', ', check: { type: https }')
    const [given] = checkedServices(linuxFiles, config, serviceTableOf(config))
    const prefix = 'services[].check.'
    const stated = rows.filter(([, key, , text]) => key!.startsWith(prefix) && isLiteral(text!))
    expect(stated.length).toBeGreaterThanOrEqual(5)
    for (const [, key, , text] of stated) {
      const value = (given!.check as unknown as Record<string, unknown>)[key!.slice(prefix.length)]
      expect(`${key} ${asText(value)}`).toBe(`${key} ${text!.slice(1, -1)}`)
    }
  })

  /** Parses per-source defaults such as "flows `1000`, cpu and psi `1`". */
  const bySource = (text: string): [string, number][] =>
    [...text.matchAll(/([a-z ]+) `(\d+)`/gu)].flatMap(([, sources, value]) =>
      sources!
        .trim()
        .split(' and ')
        .map((source): [string, number] => [source, Number(value)]),
    )

  test.each(bySource(statedOf('load.fullAt')))(
    'gives the actual default of load.fullAt for source %s',
    (source, full) => {
      const { load } = minimal(`load: { source: ${source} }`)
      expect(source === 'flows' ? flowsFullAt(load) : valueFullAt(load)).toBe(full)
    },
  )

  test('gives a load.fullAt default for exactly the sources that have one', () => {
    const without = LOAD_SOURCES.filter((source) => {
      const more = source === 'http' ? ', url: "http://127.0.0.1/"' : source === 'file' ? ', path: /run/load' : ''
      try {
        return minimal(`load: { source: ${source}${more} }`).load.source === source
      } catch {
        return false
      }
    })
    expect(bySource(statedOf('load.fullAt')).map(([source]) => source)).toEqual(without)
  })

  test('gives the actual default of load.fullAtFlows', () => {
    const stated = bySource(statedOf('load.fullAtFlows'))
    expect(stated).toEqual([['flows', flowsFullAt(minimal('load: { source: cpu }').load)]])
  })

  test('has a valid example of a merge key', () => {
    const [, example] = /```yaml\n(x-[^`]*)```/u.exec(configDoc)!
    const { services } = parseConfig(`name: h1\nnodeAddress: 10.1.0.1\npublishNodeAddress: true\n${example}`, 'c.yaml')
    expect(services).toMatchObject([80, 443].map((port) => ({ port, allow: ['198.51.100.0/24'] })))
  })

  test('has a valid example with every section that can be combined with services', () => {
    const [, example] = /```yaml\n(name:[^`]*)```/u.exec(configDoc)!
    const keys = Object.keys(configSchema.shape).filter((key) => key !== 'kubernetes')
    expect(Object.keys(parseConfig(example!, 'config.md'))).toHaveLength(keys.length)
    for (const key of keys) expect(example).toMatch(new RegExp(`^${key}:`, 'mu'))
  })
})

test('events.md lists exactly the event types in the code', () => {
  const [, table] = /## Event types\n([\s\S]*?)\n## /u.exec(topicText('events'))!
  const named = [...table!.matchAll(/^\| (`[^|]+`) \|/gmu)].flatMap(([, cell]) => cell!.replaceAll('`', '').split(', '))
  expect(named.toSorted()).toEqual([...EVENT_TYPES].toSorted())
})

test('api.md lists exactly the routes and methods of the control socket', () => {
  // Building the route tables calls no handler, so any object can replace a dependency.
  const stub = new Proxy({}, { get: () => ({}) }) as never
  const routes: Routes = {
    ...queryRoutes(stub),
    ...actionRoutes(stub),
    ...vipRoutes(stub),
    ...banRoutes(stub),
    ...healthRoutes(stub, stub),
    ...clusterQueryRoutes(stub, stub),
    ...convergenceRoutes(stub),
    ...serveConfig({ host: stub, file: () => ({}), membership: { onAsk: () => undefined } } as never).routes,
    ...serveTokens({ cluster: { tokens: { open: () => undefined }, membership: { onAsk: () => undefined } } } as never)
      .routes,
    ...pathTestRoutes(stub),
    ...rotationRoutes(stub, stub),
    ...new DaemonConsole(stub).routes,
  }
  const served = Object.entries(routes).flatMap(([path, methods]) =>
    ['get', 'post'].filter((method) => method in methods).map((method) => `${method.toUpperCase()} ${path}`),
  )
  const [socketPart] = topicText('api').split('\n## Console routes\n')
  const documented = [...socketPart!.matchAll(/^\| `([A-Z]+ \/[^`]*)` \|/gmu)].map(([, route]) => route!)
  expect(documented.toSorted()).toEqual(served.toSorted())
})

describe('command line reference', () => {
  const ours = Object.entries(COMMANDS).filter(([id]) => !id.startsWith('lab:'))

  test.each(Object.keys(COMMANDS))('mentions %s', (id) => {
    expect(cliDoc).toContain(`dpr ${id.replaceAll(':', ' ')}\``)
  })

  test('lists exactly the flags of all commands except dpr lab', async () => {
    const flags = new Set<string>()
    for (const [, load] of ours) {
      for (const flag of Object.keys((await load()).default.flags)) flags.add(`--${flag}`)
    }
    const documented = [...cliDoc.matchAll(/^\| `(--[a-z\d-]+)/gmu)].map((match) => match[1]!)
    expect([...new Set(documented)].toSorted()).toEqual([...flags].toSorted())
  })
})

/** Lists a schema's leaf keys and lists of mappings, such as `gossip.port`, `services` and `services[].port`. */
function schemaKeys(schema: unknown, prefix: string): string[] {
  let bare = schema
  while (bare instanceof z.ZodDefault || bare instanceof z.ZodPrefault || bare instanceof z.ZodOptional) {
    bare = bare.unwrap()
  }
  if (bare instanceof z.ZodObject) {
    return Object.entries(bare.shape).flatMap(([key, child]) =>
      schemaKeys(child, prefix === '' ? key : `${prefix}.${key}`),
    )
  }
  const items =
    bare instanceof z.ZodArray && bare.element instanceof z.ZodObject ? schemaKeys(bare.element, `${prefix}[]`) : []
  return [prefix, ...items]
}
