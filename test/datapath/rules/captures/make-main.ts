/**
 * Regenerates the captures in this folder. Run `node test/datapath/rules/captures/make-main.ts` as root, with tcpdump,
 * ethtool, nft and python3 installed.
 *
 * Real programs connect to a lab in which h1 announces 10.1.0.101 and redirects all flows by IPIP to h2 on another
 * segment. Each capture has the ingress frames of h1's eth0, or of h2's eth0 for the tunnel capture. Checksum offload
 * is off on the client, so all checksums are valid.
 */
import { writeFileSync, rmSync, mkdtempSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import type { Lab } from '../../../../lab/lab.ts'
import { labDown, labUp } from '../../../../lab/up.ts'
import { capture } from '../../../integration/pcap.ts'

const ADDRESS = '10.1.0.101'
const NAME = `cap${process.pid}`
/** Pause after a scenario, for its last packets. */
const SETTLE_MS = 400
const READY_MS = 2_000

const SERVER = `
require('node:net').createServer({ allowHalfOpen: true }, (socket) => {
  socket.on('error', () => undefined)
  socket.on('data', (data) => {
    const wish = data.toString('latin1').trim()
    if (wish.startsWith('GET')) socket.write('HTTP/1.1 200 OK\\r\\nContent-Length: 3\\r\\n\\r\\nh2\\n')
    if (wish === 'close') socket.end('bye')
    if (wish === 'leave') socket.end()
    if (wish === 'reset') socket.resetAndDestroy()
    if (wish === 'half') socket.on('end', () => setTimeout(() => socket.end(Buffer.alloc(20000)), 100))
  })
  socket.on('end', () => setTimeout(() => socket.end(), 200))
}).listen(80)
// Answers must come from the VIP, which is there once the daemon is.
function answer() {
  const udp = require('node:dgram').createSocket('udp4')
  udp.on('error', () => setTimeout(answer, 100))
  udp.on('message', (bytes, { address, port }) => setTimeout(() => udp.send(bytes, port, address), 100))
  udp.bind(53, '${ADDRESS}')
}
answer()`
/** Python code before each program. Python can set and send what Node hides: urgent data, linger, source ports. */
const PRELUDE = `
import socket, struct, time
A = ('${ADDRESS}', 80)
def tcp(port=0):
    s = socket.socket(); s.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1); s.settimeout(5)
    if port: s.bind(('0.0.0.0', port))
    s.connect(A); return s
def rest(s):
    while s.recv(65536): pass
Q = b'\\x12\\x34\\x01\\0\\0\\1\\0\\0\\0\\0\\0\\0\\3who\\3dpr\\4test\\0\\0\\x10\\0\\1'
`

interface Scenario {
  program: string
  before?: string
  after?: string
  /** Host at which packets are captured; `filter`: which ones. */
  at?: string
  filter?: string
}

const SCENARIOS: Readonly<Record<string, Scenario>> = {
  'keep-alive-get': {
    program: `s = tcp(41001)\nfor i in range(3):\n    s.sendall(b'GET / HTTP/1.1\\r\\n\\r\\n'); s.recv(999); time.sleep(.05)\ns.close()`,
  },
  'urgent-data': {
    program: `s = tcp(41002); s.sendall(b'abc'); s.send(b'!', socket.MSG_OOB); s.sendall(b'def'); s.close()`,
  },
  'half-close': { program: `s = tcp(41003); s.sendall(b'half'); s.shutdown(socket.SHUT_WR); rest(s); s.close()` },
  'simultaneous-close': {
    // The client does not hear the server's FIN until it has sent its own.
    before: `nft add table ip cap; nft 'add chain ip cap in { type filter hook input priority 0; }'; nft add rule ip cap in tcp sport 80 tcp flags fin drop`,
    program: `s = tcp(41004); s.sendall(b'leave'); time.sleep(.1); s.close(); time.sleep(.1)`,
    after: 'nft delete table ip cap; sleep 1',
  },
  'client-resets': {
    program: `s = tcp(41005); s.sendall(b'GET x'); s.recv(99); s.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack('ii', 1, 0)); s.close()`,
  },
  'server-resets': {
    program: `s = tcp(41006); s.sendall(b'reset')\ntry: s.recv(9)\nexcept ConnectionResetError: pass`,
  },
  'port-reuse': {
    // The server closes first, so TIME_WAIT is on its side, and the port is free at once.
    program: `for i in range(3):\n    s = tcp(41007); s.sendall(b'close'); rest(s); s.close(); time.sleep(.05)`,
  },
  ecn: {
    before: 'sysctl -qw net.ipv4.tcp_ecn=1',
    program: `s = tcp(41008); s.sendall(b'GET x'); s.recv(99); s.close()`,
    after: 'sysctl -qw net.ipv4.tcp_ecn=2',
  },
  'super-packets': {
    before: 'ethtool -K eth0 tx on sg on tso on',
    program: `s = tcp(41009); s.sendall(b'x' * 60000); s.shutdown(socket.SHUT_WR); rest(s)`,
    after: 'ethtool -K eth0 tx off',
  },
  dns: {
    program: `s = socket.socket(socket.AF_INET, socket.SOCK_DGRAM); s.settimeout(5); s.bind(('', 41010))\nfor i in range(2): s.sendto(Q, (A[0], 53)); s.recv(999)`,
    filter: 'udp',
  },
  'udp-fragments': {
    program: `s = socket.socket(socket.AF_INET, socket.SOCK_DGRAM); s.bind(('', 41011)); s.sendto(Q + bytes(4000), (A[0], 53))`,
    filter: 'udp or ip[6:2] & 0x1fff != 0',
  },
  'ping-fragments': {
    program: `s = socket.socket(socket.AF_INET, socket.SOCK_RAW, 1); s.settimeout(5)\nb = bytes([8, 0, 0, 0, 0, 7, 0, 1]) + bytes(3000); s.sendto(b[:2] + b'\\xf7\\xf7' + b[4:], (A[0], 0)); s.recv(9999)`,
    filter: 'icmp or ip[6:2] & 0x1fff != 0',
  },
  'port-unreachable': {
    // The asker is gone when the answer comes, and its kernel says so.
    program: `s = socket.socket(socket.AF_INET, socket.SOCK_DGRAM); s.bind(('', 41012)); s.sendto(Q, (A[0], 53)); s.close()`,
    filter: 'udp or icmp',
  },
  tunnelled: {
    program: `s = tcp(41013); s.sendall(b'GET x'); s.recv(99); s.close()`,
    at: 'h2',
    filter: 'ip proto 4',
  },
}

async function sh(lab: Lab, node: string, script: string): Promise<void> {
  const { code, stderr } = await lab.exec(node, ['sh', '-ec', script], { timeoutMs: 20_000 })
  if (code !== 0) throw new Error(`${script}: ${stderr}`)
}

async function record(lab: Lab, name: string, { program, before, after, at = 'h1', filter = 'tcp' }: Scenario) {
  if (before !== undefined) await sh(lab, 'client', before)
  const file = join(import.meta.dirname, `${name}.pcap`)
  // The capture has whole frames of one direction, without what the engines ask each other.
  const whose = at === 'h1' ? `src host 10.9.0.9 and dst host ${ADDRESS}` : 'dst host 10.2.0.1 and not ip[29] == 253'
  const stop = await capture(lab, at, file, `${whose} and ( ${filter} )`, 'eth0', 66_000)
  const { code, stderr } = await lab.exec('client', ['python3', '-c', PRELUDE + program], { timeoutMs: 20_000 })
  if (code !== 0) throw new Error(`${name}: ${stderr}`)
  await sleep(SETTLE_MS)
  if (after !== undefined) await sh(lab, 'client', after)
  await sleep(SETTLE_MS)
  console.log(`${name}: ${(await stop()).length} frames`)
}

const directory = mkdtempSync(join(tmpdir(), 'dpr-captures-'))
try {
  const script = join(directory, 'server.cjs')
  writeFileSync(script, SERVER)
  const services = [
    { protocol: 'tcp', port: 80 },
    { protocol: 'udp', port: 53 },
  ]
  const overrides = { h1: { services }, h2: { services } }
  const server = `exec ${process.execPath} ${script}`
  const lab = await labUp({ name: NAME, segments: 2, hostsPerSegment: 1, policy: 'router', server, overrides })
  await sh(lab, 'client', 'ethtool -K eth0 tx off')
  await sh(lab, 'h2', 'sysctl -qw net.ipv4.tcp_ecn=1')
  // The requests that asked whether the lab is ready have ended by then.
  await sleep(READY_MS)
  const only = process.argv.slice(2)
  for (const [name, scenario] of Object.entries(SCENARIOS)) {
    if (only.length === 0 || only.includes(name)) await record(lab, name, scenario)
  }
} finally {
  await labDown(NAME)
  rmSync(directory, { recursive: true, force: true })
}
