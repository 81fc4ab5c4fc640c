/**
 * Plants a secret in every key that the schema marks and in every key file, and searches all that DPR prints. The keys,
 * commands and routes come from the product, so a new one is covered or fails this test.
 */
import { once } from 'node:events'
import { readFileSync, writeFileSync } from 'node:fs'
import { get, type IncomingMessage } from 'node:http'
import { dirname, join } from 'node:path'
import { text } from 'node:stream/consumers'
import { inspect } from 'node:util'
import { expect, it } from 'vitest'
import { parse, stringify } from 'yaml'
import { z } from 'zod'
import { COMMANDS } from '../../../cli/commands.ts'
import { ensureOperatorKey } from '../../../cli/operator-key.ts'
import { KEYS, schemaAt } from '../../../node/base/config/keys.ts'
import { parseServicesFile } from '../../../node/base/config/services-file.ts'
import { valueAt } from '../../../node/base/config/tree.ts'
import { ERROR_CODES } from '../../../node/base/error-codes.ts'
import { publicKeyOf } from '../../../node/features/configuration/operator-key.ts'
import { validateConfigFile } from '../../../node/interfaces/doctor/config-file.ts'
import { startedNode, untilSeen, untilStatus, writeConfig } from '../../integration/hosts.ts'
import { bareLab } from '../../lab/labs.ts'
import { scratchDirectory } from '../../scratch.ts'
import { sharedDpr } from '../run-dpr.ts'
import * as planted from './planted.ts'

const { SECRET, CHECKS, ECHO_PORT, HTTP_PORT } = planted
/** A part of a secret with this many characters counts as printed. */
const PART = 8

/** @returns the lines that have a part of a secret, as text in any case or as hex */
function leaks(output: string, secrets: readonly string[] = [SECRET]): string[] {
  const parts = secrets.flatMap((secret) =>
    Array.from({ length: secret.length - PART + 1 }, (_, at) => secret.slice(at, at + PART)),
  )
  const forms = parts.flatMap((part) => [part.toLowerCase(), Buffer.from(part).toString('hex')])
  return output.split('\n').flatMap((line) => {
    const at = forms.map((form) => line.toLowerCase().indexOf(form)).find((index) => index >= 0)
    return at === undefined ? [] : line.slice(Math.max(0, at - 150), at + 50)
  })
}

function nested(path: readonly string[], value: unknown): unknown {
  return path.reduceRight((inner, step) => (step === '[]' ? [inner] : { [step]: inner }), value)
}

const BASE = { name: 'h1', nodeAddress: '10.1.0.1', publishNodeAddress: true, publishedRanges: [] }
const SERVICES = [{ protocol: 'tcp', port: 80 }]

it('every key that takes free text is marked, and has a planted value', () => {
  const accepts = (path: readonly string[], value: unknown) => z.safeParse(schemaAt(path)!, value).success
  const isFreeText = (path: readonly string[]) =>
    accepts(path, 'a b') || accepts(path, ['a b']) || (accepts(path, 'https://a/?b') && !accepts(path, 'a'))
  expect(KEYS.filter(({ path, secret }) => secret === undefined && isFreeText(path))).toEqual([])
  const checks = Object.values(CHECKS).map((check) => ({ services: { '[]': { check } } }))
  const trees = [...checks, planted.SECTIONS, { names: planted.cloudflare('/') }, ...planted.IDLE_SECTIONS]
  const hasPlanted = (path: readonly string[]) => trees.some((tree) => leaks(inspect(valueAt(tree, path))).length > 0)
  expect(KEYS.filter(({ path, secret }) => (secret === true || secret === 'query') && !hasPlanted(path))).toEqual([])
})

it('no verdict on a file prints a secret', () => {
  const directory = scratchDirectory('secrets')
  const [file, keyFile] = [join(directory, 'config.yaml'), join(directory, 'key')]
  const verdictOn = (content: string): string => {
    writeFileSync(file, content)
    const verdict = JSON.stringify(validateConfigFile(file, {}))
    try {
      parseServicesFile(content.replace(stringify(BASE), ''), file)
      return verdict
    } catch (error) {
      return `${verdict}\n${inspect(error)}`
    }
  }
  const withKeys = (keys: unknown) => stringify(BASE) + stringify({ services: SERVICES, ...(keys as object) })
  const wrong = KEYS.flatMap(({ path, secret }) =>
    [...planted.MISPLACED_VALUES, ...(secret ? planted.WRONG_VALUES : [])].flatMap((value) => [
      stringify({ ...BASE, services: SERVICES, ...(nested(path, value) as object) }),
      ...(path[2] === 'check' ? [withKeys({ checks: { a: { type: 'dns', [path[3]!]: value } } })] : []),
    ]),
  )
  const mistyped = planted.MISTYPED_CHECKS.flatMap((check) => [
    `${stringify(BASE)}services:\n  - protocol: tcp\n    port: 80\n    check: ${check}\n`,
    `${withKeys({})}checks:\n    redis: ${check}\n`,
    `${withKeys({})}checks: ${check}\n`,
  ])
  const valid = [{ checks: CHECKS }, planted.SECTIONS, ...planted.IDLE_SECTIONS].map(withKeys)
  const verdicts = [...wrong, ...mistyped, ...valid, ...planted.KEY_FILES].map(verdictOn)
  const names = { records: ['www.example.org'], ttlSeconds: 60, keyFile }
  for (const content of planted.KEY_FILES) {
    writeFileSync(keyFile, content, { mode: 0o600 })
    const readers = [
      { clusterKeyFile: keyFile },
      { names: { ...names, server: '10.1.0.53', zone: 'example.org' } },
      ...['cloudflare', 'route53'].map((provider) => ({ names: { ...names, provider } })),
    ].map((keys) => verdictOn(withKeys(keys)))
    expect(readers.filter((verdict) => !verdict.includes(`"message":"${keyFile}`))).toEqual([])
    verdicts.push(...readers)
  }
  expect(leaks(verdicts.join('\n'))).toEqual([])
})

/** Commands that read neither a node's files nor its daemon, or exist to print a credential. */
const NOT_RUN = /^(?:lab:|bench|simulate$|token$|console$)/u
/** These end or change the node, and run last, in this order. */
const LAST = ['config:rotate-cluster-key', 'node:stop', 'node:open', 'node:boot', 'node:remove', 'node:start']

it('no command, route or log of a running cluster prints a secret', async () => {
  const lab = await bareLab({ segments: 1, hostsPerSegment: 2, encryption: 'all' })
  const { config, socket, state, directory } = lab.paths('h1')
  const fileWith = (name: string, content: string): string => {
    writeFileSync(join(directory, name), content, { mode: 0o600 })
    return join(directory, name)
  }
  const operatorKeys = [publicKeyOf(ensureOperatorKey(join(dirname(config), 'operator.key')).key)]
  const services = Object.entries(CHECKS).map(([use, { type }], place) => ({
    name: use,
    protocol: type === 'udp' ? 'udp' : 'tcp',
    port: type === 'udp' ? ECHO_PORT : 7100 + place,
    check: { use },
  }))
  const portOf = (type: string) =>
    type === 'program' ? {} : { port: ['web', 'http'].includes(type) ? HTTP_PORT : ECHO_PORT }
  const checks = Object.entries(CHECKS).map(([name, check]) => [name, { ...check, ...portOf(check.type) }])
  const tsig = `key "dpr" { algorithm hmac-sha256; secret "${Buffer.from(SECRET).toString('base64')}"; };`
  const names = {
    h1: planted.cloudflare(fileWith('token', SECRET.repeat(2))),
    h2: { records: ['www.example.org'], zone: 'example.org', server: '127.0.0.1', keyFile: fileWith('tsig', tsig) },
  }
  const daemons = []
  for (const host of ['h1', 'h2'] as const) {
    const paths = lab.paths(host)
    const { clusterKeyFile: sharedKey } = parse(readFileSync(paths.config, 'utf8')) as { clusterKeyFile: string }
    lab.spawn(
      host,
      [process.execPath, join(import.meta.dirname, 'echo-main.ts'), `${ECHO_PORT}`, `${HTTP_PORT}`],
      'ignore',
    )
    writeConfig(lab, host, paths.config, {
      ...planted.SECTIONS,
      clusterKeyFile: fileWith(`${host}.key`, readFileSync(sharedKey, 'utf8')),
      operatorKeys,
      services,
      checks: Object.fromEntries(checks),
      names: names[host],
      console: { listen: '127.0.0.1:9601' },
      log: { level: 'trace' },
    })
    daemons.push(await startedNode(lab, host))
  }
  await untilSeen(lab, 'h1', 'h2', 'alive')
  const reasons = ['unknown command', 'bytes of binary data', 'status 400', 'exit code 1: ']
  for (const host of ['h1', 'h2'])
    await untilStatus(lab, host, (status) => reasons.every((one) => JSON.stringify(status.checks).includes(one)))

  const keyTexts = (): string[] => {
    const stored = (name: string) => readFileSync(join(state, name))
    const pem = readFileSync(join(dirname(config), 'operator.key'), 'utf8').split('\n')[1]!
    const cluster = readFileSync(join(directory, 'h1.key'), 'utf8').trim().split('\n').at(-1)!
    const identity = stored('identity.key').subarray(4, 36)
    const texts = [stored('wireguard.key'), stored('console.token')].map((bytes) => bytes.toString().trim())
    return [...texts, pem.slice(-40), cluster, identity.toString('hex'), identity.toString('base64')]
  }
  const secrets = [SECRET, Buffer.from(SECRET).toString('base64'), ...keyTexts()]
  const printed: string[] = []
  const run = sharedDpr(lab.namespace('h1'))
  const dpr = async (...args: string[]) => {
    const result = await run(args, { DPR_CONFIG: config, DPR_SOCKET: socket, DPR_DEBUG: '1' })
    printed.push(
      ...[result.stdout, ...result.stderr]
        .join('\n')
        .split('\n')
        .map((line) => `${args[0]} ${args[1]}: ${line}`),
    )
    return result
  }

  const request = async (path: string) =>
    (await once(get({ socketPath: socket, path }), 'response'))[0] as IncomingMessage
  const routes = /available routes: ([^"]+)/u.exec(await text(await request('/')))![1]!.split(', ')
  expect(routes).toContain('/metrics')
  for (const route of routes.filter((one) => one !== '/v1/console')) {
    const response = await request(route)
    const isEndless = route.endsWith('/live')
    printed.push(`${route}: ${isEndless ? String(await once(response, 'data')) : await text(response)}`)
    response.destroy()
  }

  const shown = (await dpr('config', 'show')).stdout
  const shared = (suffix: string) =>
    planted.SHARED_CHECKS.map((check, place) => {
      const changed = Object.entries(check).map(([key, value]) => [key, key === 'type' ? value : value + suffix])
      return { protocol: 'tcp', port: 7200 + place, check: { ...Object.fromEntries(changed), ...portOf(check.type) } }
    })
  const apply = (list: unknown[], ...flags: string[]) =>
    dpr('config', 'apply', fileWith('services.yaml', stringify({ services: list })), ...flags)
  expect(await dpr('config', 'apply', fileWith('shown.yaml', shown))).toMatchObject({ exitCode: 0 })
  for (const list of [[...services, ...shared('')], [...services, ...shared('00')], services]) {
    await apply(list, '--dry-run', '--json')
    expect(await apply(list)).toMatchObject({ exitCode: 0, stdout: expect.stringContaining('…') })
  }
  expect((await apply([{ ...SERVICES[0], check: CHECKS.text }])).exitCode).toBe(ERROR_CODES.E_CONFIG_INVALID.exitCode)
  for (const command of ['keygen', 'rollback']) await dpr('config', command, `--key=${planted.OPERATOR_KEY}`)
  for (const content of planted.KEY_FILES) await dpr('config', 'rollback', '--key', fileWith('bad.key', content))

  const valid = readFileSync(config, 'utf8')
  for (const edited of [
    valid.replace('send:', 'send:x'),
    valid.replace(': tcp\n    send', ': web\n    send'),
    `${valid}x: *${SECRET}\n`,
  ]) {
    writeFileSync(config, edited)
    for (const command of ['node reload', 'doctor']) expect((await dpr(...command.split(' '))).exitCode).not.toBe(0)
  }
  writeFileSync(config, valid.replaceAll('PING', 'ECHO'))

  const vip = lab.host('h1').published[0]!
  /** The arguments of each run, for commands that need some or print more with them. */
  const runs: Record<string, string[]> = {
    init: [`--dir ${dirname(config)} --host https://a:${SECRET}@example.org/?${SECRET}`, `--dir ${dirname(config)}`],
    join: [`--help`],
    'token:revoke': ['0123456789ab'],
    'config:apply': [`${join(directory, 'shown.yaml')} --dry-run`, join(directory, 'h1.key')],
    'config:rollback': ['--dry-run'],
    'config:rotate-cluster-key': ['--yes'],
    'config:reset': ['--force'],
    doctor: ['', '--cluster'],
    'node:drain': ['--force --timeout 1s'],
    'node:deploy': ['--force --timeout 1s --health-timeout 1s -- true'],
    'node:retire-vip': [vip],
    'node:stop': ['--timeout 1s'],
    'peers:forget': ['h2'],
    services: ['', ...Object.keys(CHECKS)],
    status: ['', '--cluster'],
    top: ['--once'],
    trace: [`10.9.0.9:40000 ${vip}:7100`],
    events: ['', '--cluster'],
    'policy:set': ['ring'],
    ban: ['198.51.100.7'],
    unban: ['198.51.100.7'],
  }
  const unrunnable: string[] = []
  const ids = Object.keys(COMMANDS).filter((id) => !NOT_RUN.test(id) && !LAST.includes(id))
  for (const id of [...ids, ...LAST]) {
    if (id === 'node:stop') secrets.push(...keyTexts())
    const hasJson = 'json' in ((await COMMANDS[id]!()).default.flags ?? {}) && !LAST.includes(id)
    for (const line of runs[id] ?? [''])
      for (const json of hasJson ? [[], ['--json']] : [[]]) {
        const { exitCode } = await dpr(...id.split(':'), ...json, ...line.split(' ').filter(Boolean))
        if (exitCode === ERROR_CODES.E_USAGE.exitCode && !(id in runs)) unrunnable.push(id)
      }
  }
  expect(unrunnable, 'commands that need arguments in runs').toEqual([])

  const logs = ['h1', 'h2'].map((host) => readFileSync(lab.paths(host).daemonLog, 'utf8'))
  expect(logs.join()).toMatch(/"level":"debug"/u)
  const output = [...printed, ...logs, ...daemons.map((daemon) => daemon.stderr())].join('\n')
  expect(leaks(output, secrets)).toEqual([])
})
