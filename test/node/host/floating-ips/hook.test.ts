/** The hook provider, with a shell script that calls the emulated Hetzner API, and with scripts that misbehave. */
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { expect, it } from 'vitest'
import type { CloudApi } from '../../../../lab/cloud/api/start.ts'
import { openProvider } from '../../../../node/host/floating-ips/open.ts'
import {
  failureOf,
  floatingIpProviderSuite,
  HOST,
  lineOf,
  NEVER,
} from '../../../compliance/floating-ip-provider-suite.ts'
import { temporaryDirectory } from '../../../temporary.ts'

const hook = join(temporaryDirectory('floating-ip-hook'), 'hook')
const address = '203.0.113.10'
const save = (script: string) => writeFileSync(hook, `#!/bin/sh\n${script}\n`, { mode: 0o755 })

const scriptFor = ({ settings, keyFileText }: CloudApi) => String.raw`set -e
api() { path=$1; shift; curl -sSf --noproxy '*' -H 'Authorization: Bearer ${keyFileText.trim()}' "$@" ${settings.endpoint}$path; }
field() { echo "$2" | grep -o "\"$1\":[^,]*" | head -n 1 | cut -d: -f2 | grep -v null || true; }
all=$(api /floating_ips)
ip=$(echo "$all" | tr '{' '\n' | grep -F "\"ip\":\"$2\"") || { echo "unknown address $2" >&2; exit 1; }
[ $1 = assign ] || { field server "$ip"; exit; }
[ "$(field server "$ip")" != $3 ] || exit 0
action=$(api /floating_ips/$(field id "$ip")/actions/assign -d "{\"server\":$3}")
while [ $(field status "$action") = '"running"' ]; do action=$(api /actions/$(field id "$action")); done
[ $(field status "$action") = '"success"' ] || { echo 'the action has failed' >&2; exit 1; }`

floatingIpProviderSuite({
  api: 'hetzner',
  addresses: [address, '203.0.113.11', '203.0.113.1'],
  settings(api) {
    save(scriptFor(api))
    return { provider: 'hook', hook, server: api.idOf('web2') }
  },
  awaitsMove: true,
  hasDryRun: false,
})

function open(script: string) {
  save(script)
  return openProvider({ provider: 'hook', hook, addresses: [address], keyFile: '/nowhere', moveTimeoutMs: 900_000 })
}

it("uses the node's name as the default server id", async () => {
  expect(await (await open('exit 1')).identify(HOST, NEVER)).toBe('web2')
})

it('passes arguments and variables', async () => {
  const provider = await open('echo "$* / $DPR_HOOK $DPR_ADDRESS $DPR_SERVER"; exit 1')
  const { message } = await failureOf(provider.assign(address, 'web2', NEVER))
  expect(message).toContain(`exit code 1: assign ${address} web2 / floating-ip ${address} web2`)
})

it('ignores standard error and surrounding space', async () => {
  const provider = await open(String.raw`echo deprecated >&2; printf ' web1\r\n'`)
  expect((await provider.current(NEVER)).byAddress.get(address)).toEqual({ server: 'web1' })
})

it.each([
  ['two lines', 'echo web1; echo web2'],
  ['a huge output', String.raw`head -c 5000000 /dev/zero | tr '\0' x`],
  ['control characters', String.raw`printf '\033[31mweb1'`],
])('rejects %s as a server id', async (_name, script) => {
  const line = lineOf(await failureOf((await open(script)).current(NEVER)))
  expect(line).toMatch(/printed no valid server id for 203\.0\.113\.10 \([ -~]{1,220}\); print only the id/u)
})
