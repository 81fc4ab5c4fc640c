import { execFileSync } from 'node:child_process'
import { expect, it } from 'vitest'
import { defaultWireguardDevice } from '../../../../node/base/config/wireguard-device.ts'
import { enterOwnNetworkNamespace } from '../../../../lab/harness/own-namespace.ts'
import { scratchDirectory } from '../../../scratch.ts'

it('has a distinct name in each network namespace, but keeps dprwg0 if that exists', () => {
  const names = [0, 1].map(() => {
    enterOwnNetworkNamespace()
    return defaultWireguardDevice()
  })
  expect(names).toEqual([expect.stringMatching(/^dprwg\d{6}$/u), expect.stringMatching(/^dprwg\d{6}$/u)])
  expect(names[0]).not.toBe(names[1])
  execFileSync('ip', ['tuntap', 'add', 'dev', 'dprwg0', 'mode', 'tun'])
  expect(defaultWireguardDevice()).toBe('dprwg0')
})

const CONFIG = `{ name: h1, nodeAddress: 10.1.0.1, publishedRanges: [], publishNodeAddress: true, encryption: all, services: [{ protocol: tcp, port: 80 }]`
const PRINT_NAME = `
  const { parseConfig } = await import('${new URL('../../../../node/base/config/config.ts', import.meta.url).href}')
  console.log(parseConfig(process.env.CONFIG, 'c.yaml').wireguard.device)`
const rules = (table: string, body: string): string => `nft 'table ip ${table} { ${body}; }'`
const ADAPTED = rules('filter', 'chain input { iifname "dprwg531840-in" accept; }')
const LEFT_BEHIND = `ip tuntap add dev dprwg531840-in mode tap; ${rules('dpr_guard', 'chain c { iifname "dprwg531840-in" accept; }')}`
const KILLED = `printf '#!/bin/sh\\nkill $$' >"$SCRATCH/nft"; chmod +x "$SCRATCH/nft"; PATH="$SCRATCH:$PATH"`

it.each([
  ['a new host', 'true', '', 'dprwg0'],
  ['an upgrade from the numbered name', LEFT_BEHIND, '', 'dprwg0'],
  ['an upgrade with a firewall that uses the numbered name', `${LEFT_BEHIND}; ${ADAPTED}`, '', 'dprwg531840'],
  ['that upgrade with a killed listing', `${LEFT_BEHIND}; ${ADAPTED}; ${KILLED}`, '', 'dprwg531840'],
  ['a new host with a killed listing', KILLED, '', 'dprwg0'],
  ['a reboot with that firewall', ADAPTED, '', 'dprwg531840'],
  ['that name in a set', rules('filter', 'set s { type ifname; elements = { "dprwg531840-in" }; }'), '', 'dprwg531840'],
  ['that name in a routing rule', 'ip rule add iif dprwg531840-in table 7', '', 'dprwg531840'],
  ['that firewall and a configured name', ADAPTED, ', wireguard: { device: dprwg0 }', 'dprwg0'],
])('in the namespace of PID 1, with fewer capabilities: %s', (_, prepare, keys, name) => {
  const daemon = 'setpriv --bounding-set=-all,+net_admin,+dac_read_search "$0" --input-type=module -e "$1"'
  // The last command keeps the shell, which is process 1, from replacing itself with the daemon.
  const machine = ['--net', '--pid', '--fork', '--mount-proc', 'sh', '-ec', `${prepare}; ${daemon}; true`]
  const env = { ...process.env, CONFIG: `${CONFIG}${keys} }`, SCRATCH: scratchDirectory('listing') }
  expect(execFileSync('unshare', [...machine, process.execPath, PRINT_NAME], { env, encoding: 'utf8' })).toBe(
    `${name}\n`,
  )
})
