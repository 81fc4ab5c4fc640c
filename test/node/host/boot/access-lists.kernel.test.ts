/** Tests the access lists of a host without a daemon, with real packets between two network namespaces. */
import { execFileSync } from 'node:child_process'
import { createSocket } from 'node:dgram'
import { once } from 'node:events'
import { mkdirSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { afterAll, beforeAll, beforeEach, describe, expect, it, onTestFinished } from 'vitest'
import { enterOwnNetworkNamespace } from '../../../../lab/harness/own-namespace.ts'
import { loadConfig } from '../../../../node/base/config/config.ts'
import { installAccessLists } from '../../../../node/daemon/start/early-access.ts'
import { COPY_FILE, DOCUMENT_FILE, saveDocument } from '../../../../node/features/configuration/document-file.ts'
import { linuxFiles } from '../../../../node/host/linux/files.ts'
import { acquireSingleInstance } from '../../../../node/host/process/single-instance.ts'
import { runDpr, startDpr } from '../../../cli/run-dpr.ts'
import { eventually } from '../../../patience.ts'
import { scratchDirectory } from '../../../scratch.ts'
import { documentOf } from '../../../world/documents.ts'

const CLIENTS = `access${process.pid}`
const [NODE, NODE6, OTHER, VIP, OPEN_VIP] = ['10.1.0.1', '2001:db8::1', '10.1.0.2', '10.1.0.101', '10.1.0.102']
const [OFFICE, DENIED, UNLISTED, PUBLIC, CLIENT6] = [
  '10.1.0.9',
  '10.1.0.10',
  '10.1.0.20',
  '198.51.100.7',
  '2001:db8::9',
]
const WEB = `{ protocol: tcp, port: 80, allow: [10.1.0.8/29, ${OFFICE}], deny: [${DENIED}] }`
const NODE_IP_MODE = `publishNodeAddress: true\nnodeAddressIpv6: "${NODE6}"\npublishedRanges: []`
const VIP_MODE = `publishedRanges: [10.1.0.96/28]\npublished: [${VIP}, ${OPEN_VIP}]`
/** Sends one SYN or datagram from port 999. */
const SEND = `use IO::Socket::IP; ($proto, $from, $to, $port) = @ARGV;
  $s = IO::Socket::IP->new(Proto => $proto, LocalHost => $from, LocalPort => 999, PeerHost => $to, PeerPort => $port,
    Blocking => 0) or die $@; $s->send("x") if $proto eq "udp"`

const sh = (script: string): string => execFileSync('sh', ['-ec', script], { encoding: 'utf8' })
const hasTable = (): boolean => sh('nft list tables').includes('dpr_access')
let directory: string

beforeAll(() => {
  enterOwnNetworkNamespace()
  sh(`ip netns add ${CLIENTS}; ip link add eth0 type veth peer name eth0 netns ${CLIENTS}
    ip link set lo up; ip link set eth0 up; ip -n ${CLIENTS} link set eth0 up
    for a in ${NODE}/24 ${OTHER}/24 '${NODE6}/64 nodad'; do ip address add $a dev eth0; done
    for a in ${VIP} ${OPEN_VIP}; do ip address add $a dev lo; done; ip route add default dev eth0
    for a in ${OFFICE}/24 ${DENIED} ${UNLISTED} ${PUBLIC} '${CLIENT6}/64 nodad'; do
      ip -n ${CLIENTS} address add $a dev eth0; done`)
})
afterAll(() => void sh(`ip netns delete ${CLIENTS}`))
beforeEach(() => {
  directory = scratchDirectory('access')
  sh('nft flush ruleset')
})

function configure(services: string, mode = NODE_IP_MODE): void {
  const paths = `stateDirectory: ${directory}/state\nruntimeDirectory: ${directory}/run\nclusterKeyFile: ${directory}/key`
  writeFileSync(
    join(directory, 'config.yaml'),
    `name: h1\nnodeAddress: ${NODE}\n${paths}\n${mode}\nservices: [${services}]\n`,
  )
}

async function dpr(line: string, env: Record<string, string> = {}): Promise<string> {
  const paths = { DPR_CONFIG: join(directory, 'config.yaml'), DPR_SOCKET: join(directory, 'run/control.sock') }
  const { stdout, stderr } = await (line === 'node start' ? startDpr : runDpr)(line.split(' '), { ...paths, ...env })
  return stdout + stderr.join('\n')
}

/** Counts a packet before and after DPR's rules, so that a drop needs no timeout. */
async function passes(from: string, to: string, port = 80, protocol = 'tcp'): Promise<boolean> {
  const counter = (priority: number) =>
    `chain c${-priority} { type filter hook prerouting priority ${priority}; ${protocol} sport 999 counter; };`
  sh(`nft 'add table inet seen; delete table inet seen; table inet seen { ${counter(-500)} ${counter(-300)} }'`)
  execFileSync('ip', ['netns', 'exec', CLIENTS, 'perl', '-e', SEND, protocol, from, to, String(port)])
  const hasCounted = (chain: string) => !sh(`nft list chain inet seen ${chain}`).includes('packets 0 ')
  await eventually('the packet', () => hasCounted('c500'), Boolean)
  return hasCounted('c300')
}

async function expectVerdicts(rows: [boolean, ...Parameters<typeof passes>][]): Promise<void> {
  expect(await dpr('config check')).not.toContain('E_CONFIG_INVALID')
  expect(await dpr('node boot')).toContain('the access lists are in force')
  for (const [expected, ...packet] of rows) expect(await passes(...packet), packet.join(' ')).toBe(expected)
}

it('drops only excluded clients, behind 1:1 NAT and before a DNAT rule', async () => {
  configure(WEB, 'publishNodeAddress: true\npublishedRanges: []\nreachedAt: 203.0.113.1\nencryption: all')
  sh(`nft 'table ip nat { chain c { type nat hook prerouting priority dstnat; tcp dport 80 dnat ${OTHER}:8080; }; }'`)
  const valid = loadConfig({ file: join(directory, 'config.yaml'), env: {}, flags: {} })
  expect(await installAccessLists({ valid }, expect.unreachable)).toBe(true)
  expect([await passes(OFFICE, NODE), await passes(PUBLIC, NODE)]).toEqual([true, false])
  // In nft 0.9.8, a single word such as `in` may be a keyword.
  expect(sh('nft list table inet dpr_access').match(/(?<=chain )[a-z]+(?= )/gu)).toEqual(['arriving'])
})

it.each([
  ['document.json', ['document.json'], true],
  ['both copies of the document', ['document.json', 'document-copy.json'], true],
  ['the document and the saved lists', ['document.json', 'document-copy.json', 'access.json'], false],
])('opens nothing after damage to %s', { tags: 'long' }, async (_, damaged, isAdmitted) => {
  configure('{ protocol: tcp, port: 80 }')
  const state = join(directory, 'state')
  const services = [80, 81].map((port) => ({ protocol: 'tcp', port, allow: [OFFICE] }))
  mkdirSync(state)
  writeFileSync(join(state, 'members.json'), '')
  for (const file of [DOCUMENT_FILE, COPY_FILE] as const)
    await saveDocument(linuxFiles, state, { document: documentOf(services), highest: {} }, file)
  await dpr('node boot')
  for (const file of damaged) writeFileSync(join(state, file), '{')
  for (let boot = 0; boot < 2; boot++) {
    sh(`nft flush ruleset; rm -r ${directory}/run`)
    await dpr('node boot')
    expect([await passes(OFFICE, NODE), await passes(UNLISTED, NODE)]).toEqual([isAdmitted, false])
    if (isAdmitted) expect(await passes(UNLISTED, NODE, 81)).toBe(false)
  }
})

it('filters only the service ports of the node IPs', { tags: 'long' }, async () => {
  configure(
    `${WEB}, { protocol: udp, ports: [5000-5100], allow: ["::/0"] }, { protocol: tcp, port: 81, deny: [0.0.0.0/0] }`,
  )
  await expectVerdicts([
    [true, OFFICE, NODE],
    [false, DENIED, NODE],
    [false, UNLISTED, NODE],
    [false, CLIENT6, NODE6],
    [true, UNLISTED, OTHER],
    [true, UNLISTED, NODE, 22],
    [true, UNLISTED, NODE, 80, 'udp'],
    [false, OFFICE, NODE, 5_100, 'udp'],
    [true, CLIENT6, NODE6, 5_100, 'udp'],
    [false, OFFICE, NODE, 81],
    [true, CLIENT6, NODE6, 81],
  ])
})

describe('without a daemon', { tags: 'long' }, () => {
  it("a VIP's own service takes precedence", async () => {
    configure(
      `${WEB}, { protocol: tcp, port: 80, vips: [${OPEN_VIP}] }, { protocol: tcp, port: 81, vips: [${VIP}], deny: [${OFFICE}] }`,
      VIP_MODE,
    )
    await expectVerdicts([
      [false, UNLISTED, VIP],
      [true, UNLISTED, OPEN_VIP],
      [true, UNLISTED, NODE],
      [false, OFFICE, VIP, 81],
      [true, OFFICE, OPEN_VIP, 81],
    ])
  })

  it.each([
    [OTHER, false],
    [NODE, true],
  ])('the anchor %s stands for its floating IP', async (anchor, admitsPrivate) => {
    configure(
      WEB,
      `floatingIps: { provider: digitalocean, server: "1", addresses: [203.0.113.10], anchors: { 203.0.113.10: ${anchor} } }`,
    )
    await expectVerdicts([
      [false, PUBLIC, anchor],
      [admitsPrivate, UNLISTED, anchor],
    ])
  })

  it('the lists precede the address of the interface', async () => {
    configure(WEB)
    sh('ip link set eth0 down; ip link set eth0 name early')
    await dpr('node boot')
    sh(`ip link set early name eth0 up; ip route add default dev eth0; ip address add ${NODE6}/64 dev eth0 nodad`)
    expect(await passes(UNLISTED, NODE)).toBe(false)
  })

  it("responses to the host's UDP requests pass", async () => {
    configure(`{ protocol: udp, port: 123, allow: [${OFFICE}] }`)
    await expectVerdicts([[false, UNLISTED, NODE, 123, 'udp']])
    const socket = createSocket('udp4').bind(123, NODE)
    await once(socket, 'listening')
    await new Promise((resolve) => {
      socket.send('x', 999, UNLISTED, resolve)
    })
    socket.close()
    expect([await passes(UNLISTED, NODE, 123, 'udp'), await passes(DENIED, NODE, 123, 'udp')]).toEqual([true, false])
  })

  it('a boot restores the bans that have not ended, also without a list', async () => {
    configure(WEB)
    await dpr('node boot')
    const path = join(directory, 'state/access.json')
    const bans = [
      [`${OFFICE}/32`, Date.now() + 3_600_000],
      [`${UNLISTED}/32`, Date.now() - 1],
    ]
    writeFileSync(path, JSON.stringify({ ...(JSON.parse(readFileSync(path, 'utf8')) as object), bans }))
    configure('{ protocol: tcp, port: 80 }')
    await expectVerdicts([
      [false, OFFICE, NODE],
      [true, UNLISTED, NODE],
    ])
  })

  it('the largest configuration fits', async () => {
    const blocks = (i: number) => Array.from({ length: 15 }, (_, j) => `11.${i >> 8}.${i & 255}.${2 * j}`).join()
    const service = (i: number) => `{ protocol: tcp, port: ${1_000 + i}, allow: [${OFFICE},${blocks(i)}] }`
    configure(Array.from({ length: 1_024 }, (_, i) => service(i)).join(), VIP_MODE)
    await expectVerdicts([
      [true, OFFICE, VIP, 2_023],
      [false, UNLISTED, VIP, 2_023],
    ])
  })

  it.each([
    ['a missing cluster key', WEB],
    ['a misspelled list', WEB.replace('allow', 'alow')],
    ['invalid YAML', '['],
  ])('a start with %s installs the lists', async (_, services) => {
    configure(WEB)
    await dpr('node boot')
    expect(await dpr('node stop --lift-access-lists')).toContain('lists are lifted')
    configure(services)
    expect(await dpr('node start')).toMatch(/lists stay in force.*\ndpr: E_/u)
    expect([await passes(OFFICE, NODE), await passes(UNLISTED, NODE)]).toEqual([true, false])
    expect(await dpr('status')).toContain('lists stay in force')
    expect(await dpr('node remove')).toContain('lists are lifted')
    expect(hasTable()).toBe(false)
  })

  it('a removed list does not return with a broken file', async () => {
    for (const services of [WEB, '{ protocol: tcp, port: 80 }', '[']) {
      configure(services)
      await dpr('node boot')
      expect(hasTable()).toBe(services === WEB)
    }
  })

  it('a full runtime directory keeps no outdated list for nftables.service', async () => {
    const run = join(directory, 'run')
    sh(`mkdir ${run}; mount -t tmpfs -o size=4k,mode=755 none ${run}`)
    try {
      configure(WEB)
      await dpr('node boot')
      configure(WEB.replace(OFFICE, UNLISTED))
      expect.soft(await dpr('node boot')).toContain('the access lists are in force')
      sh(`nft -f ${run}/access.nft`)
      expect(await passes(UNLISTED, NODE)).toBe(true)
    } finally {
      sh(`umount ${run}`)
    }
  })

  it('a second daemon changes nothing', async () => {
    const lock = await acquireSingleInstance()
    onTestFinished(() => lock.release())
    configure(WEB)
    expect(await dpr('node start')).toContain('E_ALREADY_RUNNING')
    expect(hasTable()).toBe(false)
  })

  it('a removal that fails keeps the lists', async () => {
    configure(WEB)
    await dpr('node boot')
    sh(`mkdir -p ${directory}/config.yaml.removed/occupied`)
    expect(await dpr('node remove')).toContain('E_FILE_UNWRITABLE')
    expect(await passes(UNLISTED, NODE)).toBe(false)
  })

  it.each(['node stop', 'node open', 'status'])('dpr %s reports lists that a flush has removed', async (command) => {
    configure(WEB)
    await dpr('node boot')
    sh('nft flush ruleset')
    expect(await dpr(command)).toContain('lists are missing from nftables; dpr node boot')
  })
})

it.each([
  ['node stop', 'node stop --keep-access-lists'],
  ['node open', 'node open --keep-access-lists'],
  ['node boot --undo', 'node boot --undo'],
])('dpr %s lifts the lists only with a flag', async (command, keeping) => {
  configure(WEB)
  await dpr('node boot')
  for (const line of new Set([command, keeping]))
    expect(await dpr(line)).toMatch(/lists stay in force.*--lift-access-lists/u)
  expect([await passes(OFFICE, NODE), await passes(UNLISTED, NODE), await passes(CLIENT6, NODE6)]).toEqual([
    true,
    false,
    false,
  ])
  expect(await dpr(`${command} --lift-access-lists`)).toContain('lists are lifted')
  expect(await passes(UNLISTED, NODE)).toBe(true)
  expect(await dpr(command)).not.toContain('lists')
})
