import { chmodSync, readFileSync, readdirSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { beforeEach, describe, expect, test } from 'vitest'
import { generateClusterKey } from '../../gossip/links/cluster-key.ts'
import { scratchDirectory } from '../scratch.ts'
import { runDpr } from './run-dpr.ts'

let dir: string
let file: string
let key: string
beforeEach(() => {
  dir = scratchDirectory('check')
  file = join(dir, 'config.yaml')
  key = join(dir, 'cluster.key')
  writeFileSync(key, generateClusterKey(), { mode: 0o600 })
})

function write(more = ''): void {
  const text = `name: h1
nodeAddress: 10.1.0.1
publishedRanges: ["10.1.0.96/28"]
services: [{ protocol: tcp, port: 80 }]
clusterKeyFile: ${key}
${more}`
  writeFileSync(file, `${text}\nstateDirectory: ${join(dir, 'state')}\n`)
}

describe('dpr config check', () => {
  test('accepts a valid file, given as an argument or in DPR_CONFIG', async () => {
    write()
    const right = { exitCode: 0, stdout: `${file} is valid\n`, stderr: [] }
    expect(await runDpr(['config', 'check', file])).toEqual(right)
    expect(await runDpr(['config', 'check'], { DPR_CONFIG: file })).toEqual(right)
    expect(readdirSync(dir).toSorted()).toEqual(['cluster.key', 'config.yaml'])
  })

  test.each([
    ['the output of dpr config show', '# version 1\nservices:\n  - { protocol: tcp, port: PORT }\n'],
    ['a bare list', '- { protocol: tcp, port: PORT }\n'],
    ['JSON', '{ "basedOn": "x", "services": [{ "protocol": "tcp", "port": PORT }] }'],
  ])('checks a services file: %s', async (_name, text) => {
    writeFileSync(file, text.replace('PORT', '80'))
    const stdout = `${file} is valid\nit is a services file; to check it against the nodes, run dpr config apply ${file} --dry-run\n`
    expect(await runDpr(['config', 'check', file])).toEqual({ exitCode: 0, stdout, stderr: [] })
    expect(await runDpr(['config', 'check', '--config', file])).toEqual({ exitCode: 0, stdout, stderr: [] })
    expect(await runDpr(['config', 'check', file], { DPR_CONFIG: file })).toMatchObject({
      exitCode: 4,
      stderr: [expect.stringContaining('a services file is for dpr config apply')],
    })
    writeFileSync(file, text.replace('PORT', '0'))
    expect(await runDpr(['config', 'check', file])).toMatchObject({
      exitCode: 4,
      stderr: [expect.stringContaining('services[0].port is 0')],
    })
  })

  const WRONG: [name: string, prepare: () => void, line: () => string][] = [
    [
      'a wrong value',
      () => write('capacity: x\n'),
      () => `${file}:6:11: capacity is "x"; use a number above 0 and at most 1000`,
    ],
    [
      'no file',
      () => undefined,
      () => `no configuration file at ${file}; create one with dpr init, or set its path with --config or DPR_CONFIG`,
    ],
    [
      'a key readable by other users',
      () => {
        write()
        chmodSync(key, 0o644)
      },
      () =>
        `${key} has mode 0644 and is accessible to other users; chmod 600 ${key}; if untrusted users may have read the file, rotate the cluster key`,
    ],
    [
      'an invalid additional key',
      () => {
        const other = join(dir, 'other.key')
        writeFileSync(other, 'x', { mode: 0o600 })
        write(`gossip: { otherClusterKeyFiles: [${other}] }\n`)
      },
      () =>
        `${join(dir, 'other.key')}: the cluster key does not begin with the line /key/swarm/psk/1.0.0/; copy it again from another node`,
    ],
  ]
  test('validates the TSIG key if it is readable', async () => {
    const names = join(dir, 'names.key')
    write(`names: { server: 10.1.0.53, zone: example.org, records: [www.example.org], keyFile: ${names} }\n`)
    expect(await runDpr(['config', 'check', file])).toMatchObject({
      exitCode: 0,
      stdout: `${file} is valid\nno TSIG key at ${names}, so the file was not checked\n`,
    })
    writeFileSync(names, 'key "dpr" { algorithm hmac-sha256; secret "c2VjcmV0"; };', { mode: 0o600 })
    expect(await runDpr(['config', 'check', file])).toMatchObject({ exitCode: 0, stdout: `${file} is valid\n` })
    chmodSync(names, 0o640)
    expect(await runDpr(['config', 'check', file])).toMatchObject({
      exitCode: 4,
      stderr: [expect.stringContaining(`${names} has mode 0640 and is accessible to other users; chmod 600 ${names}`)],
    })
  })

  test('notes an interface that DPR cannot use', async () => {
    write('attachments: [{ interface: eth0 }, { interface: "vlan@7" }]\n')
    expect((await runDpr(['config', 'check', file])).stdout).toContain('does not support the interface name vlan@7')
  })

  test('notes a missing check program, but not a line ending in a UDP request', async () => {
    write()
    const services = [
      { protocol: 'tcp', port: 80, check: { type: 'program', command: join(dir, 'check') } },
      { protocol: 'udp', port: 80, check: { type: 'udp', send: 'PING\r\n' } },
    ]
    writeFileSync(file, readFileSync(file, 'utf8').replace(/services: .*/u, `services: ${JSON.stringify(services)}`))
    const missing = `health check program ${dir}/check cannot be run here (ENOENT), so the check would fail`
    expect((await runDpr(['config', 'check', file])).stdout).toBe(`${file} is valid\n${missing}\n`)
  })

  test("validates a health check's certificate if it is readable", async () => {
    const ca = join(dir, 'ca.pem')
    write()
    const text = readFileSync(file, 'utf8').replace(
      /services: .*/u,
      `services: [{ protocol: tcp, port: 443, check: { type: https, ca: ${ca} } }]`,
    )
    writeFileSync(file, text)
    const missing = `health check CA file ${ca} cannot be read (ENOENT), so the file was not checked`
    expect(await runDpr(['config', 'check', file])).toMatchObject({
      exitCode: 0,
      stdout: `${file} is valid\n${missing}\n`,
    })
    writeFileSync(ca, 'x')
    expect(await runDpr(['config', 'check', file])).toMatchObject({
      exitCode: 4,
      stderr: [expect.stringContaining(`health check CA file ${ca} contains no PEM certificate`)],
    })
  })

  test.each(WRONG)('%s exits with 4', async (_name, prepare, line) => {
    prepare()
    const expected = `dpr: E_CONFIG_INVALID: ${line()}`
    expect(await runDpr(['config', 'check', file])).toEqual({ exitCode: 4, stdout: '', stderr: [expected] })
  })

  test('a missing key file or an environment override does not invalidate the file', async () => {
    write()
    rmSync(key)
    const { stdout, ...rest } = await runDpr(['config', 'check', file, '--json'], { DPR_NAME: 'h2' })
    expect(rest).toEqual({ exitCode: 0, stderr: [] })
    expect(JSON.parse(stdout)).toEqual({
      file,
      valid: true,
      problems: [],
      notes: [
        'name is taken from DPR_NAME, not from the file',
        `no cluster key at ${key}, so the file was not checked`,
      ],
    })
  })

  test('reports a path saved in the wrong encoding', async () => {
    write('hooks: { announce: /opt/b\ufffdro }\n')
    expect((await runDpr(['config', 'check', file])).stdout).toBe(
      String.raw`${file} is valid
hooks.announce is "/opt/b\ufffdro", which contains invisible characters
`,
    )
  })

  test('--json includes the problems', async () => {
    write('gossip:\n')
    const { exitCode, stdout } = await runDpr(['config', 'check', file, '--json'])
    expect({ exitCode, ...(JSON.parse(stdout) as object) }).toEqual({
      exitCode: 4,
      file,
      valid: false,
      problems: [
        { message: `${file}:6:1: gossip has no nested keys`, remedy: 'indent its keys below it, or remove the line' },
      ],
      notes: [],
    })
  })
})
