/** `dpr doctor` against nginx and HAProxy with and without the PROXY protocol, and against servers of other protocols. */
import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { expect, it, onTestFinished } from 'vitest'
import type { Finding } from '../../../../node/interfaces/doctor/check.ts'
import { issue } from '../../../certificates.ts'
import { createTestHost, HOST_ADDRESS } from '../../../datapath/host/namespaces.ts'
import { untilPasses } from '../../../patience.ts'

const DPR = join(import.meta.dirname, '../../../../cli/dpr')
const VIP6 = 'fd00::101'

const NGINX = `daemon off; master_process off; error_log stderr crit; pid nginx.pid; events {}
http {
  access_log off; ssl_certificate site.pem; ssl_certificate_key site.pem;
  server { listen 80 proxy_protocol; listen [::]:80 proxy_protocol; listen 443 ssl proxy_protocol; return 200; }
  server { listen 9001; listen 9002 ssl; listen 9003 proxy_protocol; return 200; }
  server { listen 9004; listen 9005 ssl; return 444; }
  server { listen 9006 ssl; ssl_reject_handshake on; }
}`
const HAPROXY = `frontend site
  mode http
  timeout client 1m
  bind :9011 accept-proxy
  bind :9012 accept-proxy ssl crt DIRECTORY/site.pem
  bind :9013
  http-request return status 200
`
/** Logs the port of each connection. Port 9021 closes without a greeting. */
const OTHERS = `for (const port of [3306, 8080, 8443, 9021]) require('node:net').createServer((socket) => {
  require('node:fs').appendFileSync(process.argv[1], port + ' ')
  socket.on('error', () => {}).resume().end(port === 9021 ? '' : 'SSH-2.0-OpenSSH_9.2\\r\\n')
}).listen(port, '0.0.0.0')`

const CHECKS = {
  web: [9001, 9004, 9011, 9013, 9021],
  https: [9002, 9005, 9006, 9012],
  tcp: [9003],
  none: [8080],
}

it('names the servers that expect the PROXY protocol, and spares other protocols', async () => {
  const host = createTestHost({ ipv6: true })
  onTestFinished(() => host.destroy())
  const directory = host.runtimeDirectory
  const write = (name: string, text: string): string => {
    writeFileSync(join(directory, name), text)
    return join(directory, name)
  }
  const { key, cert } = issue(directory, 'www.example', [-1, 1])
  write('site.pem', cert + key)
  const log = write('connections', '')
  host.run(`ip address add ${VIP6} dev lo nodad`)
  host.start(['nginx', '-p', directory, '-c', write('nginx.conf', NGINX)])
  host.start(['haproxy', '-q', '-db', '-f', write('haproxy.cfg', HAPROXY.replace('DIRECTORY', directory))])
  host.start([process.execPath, '-e', OTHERS, log])
  await untilPasses(() => {
    for (const port of [9006, 9013, 9021]) expect(host.run('ss -ltn')).toContain(`:${port} `)
  })
  const services = [
    { protocol: 'tcp', ports: [80, 443] },
    ...[3306, 8443].map((port) => ({ protocol: 'tcp', port })),
    ...Object.entries(CHECKS).flatMap(([type, ports]) =>
      ports.map((port) => ({ protocol: 'tcp', port, check: { type } })),
    ),
  ].map((service, at) => ({ name: `service${at}`, ...service }))
  const addresses = { publishNodeAddress: true, publishedRanges: ['fd00::100/120'], published: [VIP6] }
  const file = write('config.yaml', JSON.stringify({ name: 'h1', nodeAddress: HOST_ADDRESS, ...addresses, services }))

  const findings = JSON.parse(host.run(`${DPR} doctor --json --config ${file} 2>/dev/null || true`)) as Finding[]
  const named = findings.filter(({ found }) => found.includes('PROXY protocol'))
  expect(named.map(({ found }) => /tcp\/\d+ at \S+/u.exec(found)![0]).toSorted()).toEqual([
    `tcp/443 at ${HOST_ADDRESS}`,
    `tcp/80 at ${HOST_ADDRESS}`,
    `tcp/80 at ${VIP6}`,
    `tcp/9011 at ${HOST_ADDRESS}`,
    `tcp/9012 at ${HOST_ADDRESS}`,
  ])
  expect(named[0]).toMatchObject({ status: 'warning', remedy: expect.stringContaining('proxy_protocol') as string })
  expect(readFileSync(log, 'latin1').trim().split(' ').toSorted()).toEqual(['8443', '9021', '9021'])
})
