/** keepalived and HAProxy on every web server, with failure detection about as fast as that of `dpr init`. */
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { HAPROXY } from './proxies.ts'
import { untilForwarding } from './setup.ts'
import type { Abortable } from '../context.ts'
import { startService } from '../labs.ts'
import type { Lab } from '../../lab.ts'

/** The web servers listen on all addresses, so HAProxy needs other ports. */
const PORT_OFFSET = 8_000

export const KEEPALIVED_SETTINGS =
  'keepalived advertises one VIP every 0.5 s. Each HAProxy has one thread, runs in TCP mode with leastconn, and ' +
  'checks every server with a GET on both ports once a second.'

/** Starts both programs on every host. @returns the address and port that forward to port 80 */
export async function startKeepalived({ signal }: Abortable, lab: Lab): Promise<string> {
  const vip = lab.hosts[0]!.published[0]!
  const outputs = lab.hosts.flatMap(({ name }, i) => {
    const { directory } = lab.paths(name)
    const [vrrp, proxy] = [join(directory, 'keepalived.conf'), join(directory, 'haproxy.cfg')]
    writeFileSync(vrrp, keepalivedConfig(vip, 100 - i))
    writeFileSync(proxy, haproxyConfig(lab))
    const files = [`--use-file=${vrrp}`, `--pid=${vrrp}.pid`, `--vrrp_pid=${vrrp}.vrrp.pid`]
    return [
      startService(lab, name, ['keepalived', '--dont-fork', '--log-console', '--no-syslog', '--vrrp', ...files]),
      startService(lab, name, HAPROXY.argv(proxy)),
    ]
  })
  const address = `${vip}:${PORT_OFFSET + 80}`
  await untilForwarding(lab, address, signal, () => outputs.map((output) => output()).join('\n'))
  return address
}

function keepalivedConfig(vip: string, priority: number): string {
  return `vrrp_instance web {
  version 3
  interface eth0
  virtual_router_id 1
  priority ${priority}
  advert_int 0.5
  virtual_ipaddress {
    ${vip}
  }
}
`
}

function haproxyConfig({ hosts }: Lab): string {
  const listen = (port: number, check: string): string => `listen port${port}
  bind :${PORT_OFFSET + port}
${hosts.map(({ name, address }) => `  server ${name} ${address}:${port} ${check}\n`).join('')}`
  return `global
  maxconn 4096
  nbthread 1
defaults
  mode tcp
  balance leastconn
  option httpchk GET /
  default-server inter 1s fall 2
  timeout connect 5s
  timeout client 50s
  timeout server 50s
${listen(80, 'check')}${listen(443, 'check check-ssl verify none')}`
}
