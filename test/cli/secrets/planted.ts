/** The secrets that secrets.kernel.test.ts plants: valid values for every marked key, and mistakes around them. */
import { clusterKeyText } from '../../../gossip/links/cluster-key.ts'

export const SECRET = 'xq7madeupword9z'
export const ECHO_PORT = 7001
export const HTTP_PORT = 7002
const HEX = Buffer.from(SECRET).toString('hex')
const API = `http://:${SECRET}@127.0.0.1:${HTTP_PORT}/api?key=${SECRET}`
const HOOK = `/nonexistent/hook --token ${SECRET}`

/** Checks that only a node's own file may have. */
export const CHECKS = {
  text: { type: 'tcp', send: `AUTH ${SECRET}\r\nPING\r\n`, expect: `+OK ${SECRET}\r\n` },
  binary: { type: 'tcp', sendHex: `00${HEX.slice(0, 16)}00${HEX.slice(16)}`, expectHex: `01${HEX}` },
  datagram: { type: 'udp', send: `${SECRET}\n`, expect: `ok ${SECRET}` },
  page: { type: 'web', path: `/health?token=${SECRET}` },
  program: { type: 'program', command: '/bin/sh', args: ['-c', 'echo "denied: $0"; exit 1', `--password=${SECRET}\n`] },
}

/** Checks that a shared document accepts, because their secrets are not evident. */
export const SHARED_CHECKS = [
  { type: 'tcp', send: SECRET, expect: `ok ${SECRET}` },
  { type: 'tcp', sendHex: HEX, expectHex: `01${HEX}` },
  { type: 'http', path: `/health?${SECRET}` },
]

/** Valid sections of a running node. */
export const SECTIONS = {
  load: { source: 'http', fullAt: 1, url: `http://:${SECRET}@127.0.0.1:${HTTP_PORT}/load?${SECRET}` },
  hooks: { notifyMaster: HOOK, notifyBackup: HOOK, names: HOOK },
}

export function cloudflare(keyFile: string) {
  return {
    provider: 'cloudflare',
    records: ['www.example.org'],
    ttlSeconds: 60,
    keyFile,
    endpoint: API.replace(/:\w+@/u, ''),
  }
}

const CLUSTER_KEY = Buffer.from(clusterKeyText(Buffer.from(SECRET.repeat(3).slice(0, 32)))).toString()
export const OPERATOR_KEY = `-----BEGIN PRIVATE KEY-----\nMC4CAQAw${SECRET}\n-----END PRIVATE KEY-----\n`

/** Valid sections with which no node would serve. */
export const IDLE_SECTIONS = [
  { clusterKeyFile: CLUSTER_KEY, gossip: { otherClusterKeyFiles: [`${CLUSTER_KEY}\n`] } },
  { hooks: { announce: `${HOOK}\n`, release: `${HOOK}\n` } },
  { floatingIps: { provider: 'hook', addresses: ['203.0.113.10'], hook: `${HOOK}\n` } },
  { floatingIps: { provider: 'hetzner', addresses: ['203.0.113.10'], endpoint: `${API}\n` } },
  { kubernetes: { server: `${API}\n` } },
]

/** Wrong values for a marked key. */
export const WRONG_VALUES = [SECRET, `${SECRET} `.repeat(400), [SECRET], [[SECRET]], { [SECRET]: SECRET }]

/** Wrong values for any key. */
export const MISPLACED_VALUES = [
  `https://user:${SECRET}@example.org/?${SECRET}`,
  `user:${SECRET}@example.org`,
  `example.org/health?${SECRET}`,
  OPERATOR_KEY,
  CHECKS.text,
  [CHECKS.text],
]

/** Checks as people mistype them. */
export const MISTYPED_CHECKS = [
  `"AUTH ${SECRET}"`,
  `[{ type: tcp, send: "AUTH ${SECRET}" }]`,
  `{ type: tcp, sned: "AUTH ${SECRET}" }`,
  `{ type: tcp, password: ${SECRET} }`,
  `{ type: tpc, send: "AUTH ${SECRET}" }`,
  `{ type: web, send: "AUTH ${SECRET}" }`,
  `{ type: tcp, send: a, sendHex: "${HEX}" }`,
  `{ type: tcp, send: a, send: ${SECRET} }`,
  `{ type: tcp, send:"AUTH ${SECRET}" }`,
  `{ type: tcp, send=${SECRET} }`,
  `{ type: tcp send:${SECRET} }`,
  `{ type: tcp send: ${SECRET} }`,
  `{ type: tcp, send: AUTH a,${SECRET} }`,
  `{ type: tcp, send: a,${SECRET}, expect: b,${SECRET} }`,
  `{ type: tcp, send: “AUTH a, ${SECRET}” }`,
  `{ type: "tcp, send: AUTH ${SECRET}" }`,
  `{ type: tcp, send: "AUTH ${SECRET} }`,
  `{ type: tcp, send: "AUTH" ${SECRET} }`,
  `{ type: tcp, send: "AUTH \\U${SECRET}" }`,
  `{ type: tcp, send: *${SECRET} }`,
  `{ type: tcp, send: a,${SECRET},${SECRET} }`,
  `{ type: tcp, send: 'AUTH ${SECRET}\\new' }`,
  `{ type: tcp, send: “AUTH ${SECRET}” }`,
  `{ type: program, command: /bin/true, args: [“${SECRET}”] }`,
  `{ type: tcp, <<: ${SECRET} }`,
  `{ <<: { send: [${SECRET}] }, type: tcp }`,
  `{ type: tcp, send: !${SECRET}! a }`,
  `{ type: tcp, send: !a!${SECRET} b }`,
  `{ type: tcp, send: @${SECRET} }`,
  `{ type: tcp } }${SECRET}`,
  `\n      type: tcp\n      send: >${SECRET}`,
  `\n      type: tcp\n        send:${SECRET}`,
  `\n      type: tcp\n    send: ${SECRET}`,
  `{ type: program, command: "/usr/bin/redis-cli -a ${SECRET} ping" }`,
  `{ type: program, command: /bin/true, args: -a, ${SECRET} }`,
  `{ type: http, headers: { Authorization: ${SECRET} } }`,
  `{ use: "AUTH x", send: ${SECRET} }`,
]

/** Malformed key files of every kind. */
export const KEY_FILES = [
  `${SECRET} ${SECRET}\n`,
  `${CLUSTER_KEY}\n${SECRET}`,
  `/key/swarm/psk/1.0.0/\n/base16/\n${SECRET}\n`,
  OPERATOR_KEY,
  `key "dpr" { algorithm hmac-sha256 secret "${SECRET}"; };`,
  `key:\n  - id: dpr\n   secret: "${SECRET}`,
  `[default]\naws_secret_access_key: ${SECRET}\n`,
]
