/** A service gets a target port on nodes whose firewalls have rules for the VIP or the service's port. */
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { afterAll, beforeAll, expect, it, onTestFinished } from 'vitest'
import { ensureOperatorKey } from '../../cli/operator-key.ts'
import type { Lab } from '../../lab/lab.ts'
import { CLIENT_ADDRESS } from '../../lab/spec.ts'
import { labDown, labUp } from '../../lab/up.ts'
import { publicKeyOf } from '../../node/features/configuration/operator-key.ts'
import { temporaryDirectory } from '../temporary.ts'
import { sh, untilConverged, untilStatus, writeConfig } from './hosts.ts'
import { enableUfw, startFirewalld } from './matrix/firewalls.ts'

const HOSTS = ['h1', 'h2']
const BLOCKED = '10.9.0.10'
const PLAIN = [{ protocol: 'tcp', port: 80 }]
const TRANSLATED = [{ protocol: 'tcp', port: 80, targetPort: 80 }]
const name = `hidden${process.pid}`
const directory = temporaryDirectory('hidden-rules')
const KEY = join(directory, 'operator.key')

let lab: Lab
let vip: string
let operatorKeys: string[]

const configure = (host: string, services: object[]) =>
  writeConfig(lab, host, lab.paths(host).config, { operatorKeys, services })
const dpr = (host: string, command: string) => sh(lab, host, `dpr ${command} 2>&1 && echo exit 0 || echo exit $?`)
const ask = (source: string) => sh(lab, 'client', `curl -s -m 60 --interface ${source} http://${vip}/ || echo refused`)

function apply(services: object[], flags = ''): Promise<string> {
  const file = join(directory, 'services.yaml')
  writeFileSync(file, JSON.stringify({ services }))
  return dpr('h1', `config apply ${file} --key ${KEY} ${flags}`)
}

async function addRule(host: string, rule: string): Promise<void> {
  await sh(lab, host, `nft 'table inet host { chain c { type filter hook input priority 0; ${rule}; }; }'`)
  onTestFinished(async () => void (await sh(lab, host, `nft 'table inet host; delete table inet host'`)))
}

beforeAll(async () => {
  lab = await labUp({ name, segments: 1, hostsPerSegment: 2, family: 'both', datapath: 'bpf', daemons: false })
  vip = lab.host('h1').published[0]!
  operatorKeys = [publicKeyOf(ensureOperatorKey(KEY).key)]
  for (const host of HOSTS) {
    configure(host, PLAIN)
    await lab.startDaemon(host)
  }
  await sh(lab, 'client', `ip address add ${BLOCKED}/24 dev eth0`)
  await untilConverged(lab, HOSTS)
})
afterAll(() => labDown(name))

it('a rate limit at the VIP refuses the reload and the apply', async () => {
  await addRule('h2', `ip daddr ${vip} limit rate over 1000/second drop`)
  const rule = 'table inet host, chain c, handle 2'
  configure('h2', TRANSLATED)
  expect(await dpr('h2', 'node reload --force')).toMatch(new RegExp(`${rule}.*exit 4`, 'su'))
  configure('h2', PLAIN)
  expect(await dpr('h2', 'node reload')).toContain('no changes applied')
  for (const flags of ['--dry-run', '', '--force'])
    expect(await apply(TRANSLATED, flags)).toMatch(new RegExp(`h2: tcp/80: .*${rule}.*exit 95`, 'su'))
  expect(await dpr('h2', 'status')).not.toContain('target port')
})

it.for([
  [
    'ufw',
    () =>
      enableUfw(
        lab,
        'h2',
        ['8080/tcp', '80/tcp'],
        'ufw limit 22/tcp; ufw deny proto tcp from 192.0.2.1 to any port 25,400:500',
      ),
  ],
  ['firewalld', () => startFirewalld(lab, 'h2', 80)],
] as const)('%s refuses nothing', async ([, start]) => {
  await start()
  for (const added of [
    { port: 80, targetPort: 80 },
    { port: 5_000, targetPort: 80 },
  ])
    expect(await apply([{ protocol: 'tcp', ...added }], '--dry-run')).toContain('exit 0')
})

it('a range stays blocked through the apply, and a later rate limit is critical', async () => {
  for (const host of HOSTS)
    await addRule(host, `ip daddr ${vip} ip saddr ${BLOCKED}-10.9.0.20 tcp dport 80 reject with tcp reset`)
  const done = new AbortController()
  const applied = apply(TRANSLATED).finally(() => done.abort())
  const answers = new Set<string>()
  while (!done.signal.aborted) answers.add((await ask(BLOCKED)).trim())
  expect(await applied).toContain('exit 0')
  expect([...answers.add((await ask(BLOCKED)).trim())]).toEqual(['refused'])

  await addRule('h1', `ip daddr ${vip} limit rate over 1000/second drop`)
  const isHidden = ({ code }: { code: string }) => code === 'firewall-rule-hidden'
  const { conditions } = await untilStatus(lab, 'h1', (status) => status.conditions.some(isHidden))
  expect(conditions?.find(isHidden)).toMatchObject({ severity: 'critical', text: expect.stringContaining('handle 3') })
  expect(await ask(CLIENT_ADDRESS)).not.toContain('refused')
  expect(await ask(BLOCKED)).toContain('refused')
  expect(await apply([{ ...TRANSLATED[0], deny: ['192.0.2.1'] }])).toContain('exit 0')
})
