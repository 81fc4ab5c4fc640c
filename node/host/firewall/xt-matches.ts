/**
 * Reads the options of iptables-nft's matches from the kernel, because `nft -j` omits them. Only hosts without a working
 * `iptables-save` need that, such as those whose firewall runs in a container.
 */
import * as libc from '../../../system/linux/libc.ts'
import {
  attributeAt,
  eachAttribute,
  encodeAttribute,
  fixedHeader,
  NLM_F_ACK,
  textAttribute,
} from '../../../system/linux/netlink.ts'
import { requestAttribute } from '../../../system/linux/netlink-request.ts'
import type { ListedRule } from './nft-rules.ts'

/** Kernel ABI constants from <linux/netfilter/nf_tables.h> and nf_tables_compat.h. */
const NFT_GETRULE = (10 << 8) | 7
const NFGENMSG_BYTES = 4
const NFPROTO: Readonly<Record<string, number>> = { ip: 2, ip6: 10 }
const RULE = { table: 1, chain: 2, handle: 3, expressions: 4 }
const EXPRESSION = { name: 1, data: 2 }
const MATCH = { info: 3 }
/** `struct xt_conntrack_mtinfo3` and `struct xt_multiport_v1`. */
const CONNTRACK = { flags: 146, inverted: 148, states: 150, bytes: 162, stateFlag: 1, aliasFlag: 1 << 13 }
const STATES = ['invalid', 'established', 'related', 'new', '', '', '', '', 'untracked']
const MULTIPORT = { kind: 0, count: 1, ports: 2, isRange: 32, inverted: 47, bytes: 48, destination: 1 }

/** Returns the rule's statements, with nft's own matches in place of the common ones of iptables. */
export function withXtOptions(rule: ListedRule): unknown[] {
  const names = rule.expr.map((statement) => {
    const { xt } = statement as { xt?: { type?: string; name?: string } | null }
    return xt?.type === 'match' ? xt.name : undefined
  })
  if (names.every((name) => name === undefined || name === 'comment')) return rule.expr
  const options = readOptions(rule)
  return rule.expr.map((statement, i) => {
    const name = names[i]
    const info = name === undefined ? undefined : options.shift()
    if (name === undefined) return statement
    // Matches with different options must not pass for the same one.
    const opaque = { xt: { type: 'match', name, options: info?.toString('hex') ?? `${rule.table} ${rule.handle}` } }
    return (info && (name === 'conntrack' ? stateMatch(info) : name === 'multiport' && portMatch(info))) || opaque
  })
}

function readOptions({ family, table, chain, handle }: ListedRule): Buffer[] {
  const header = fixedHeader(NFGENMSG_BYTES, NFPROTO[family] ?? 0)
  const number = Buffer.alloc(8)
  number.writeBigUInt64BE(BigInt(handle))
  const [list = new Uint8Array()] = requestAttribute(
    { protocol: libc.NETLINK_NETFILTER, type: NFT_GETRULE, flags: NLM_F_ACK, header },
    [textAttribute(RULE.table, table), textAttribute(RULE.chain, chain), encodeAttribute(RULE.handle, number)],
    [RULE.expressions],
  )
  const options: Buffer[] = []
  eachAttribute(new DataView(list.buffer), 0, list.length, (_, from, bytes) => {
    const expression = Buffer.from(list.buffer, from, bytes)
    if (attributeAt(expression, EXPRESSION.name)?.toString('latin1') !== 'match\0') return
    options.push(attributeAt(expression, EXPRESSION.data, MATCH.info) ?? Buffer.alloc(0))
  })
  return options
}

function stateMatch(info: Buffer): object | false {
  if (info.length < CONNTRACK.bytes) return false
  const mask = info.readUInt16LE(CONNTRACK.states)
  const right = STATES.filter((_, bit) => mask & (1 << bit))
  if ((info.readUInt16LE(CONNTRACK.flags) & ~CONNTRACK.aliasFlag) !== CONNTRACK.stateFlag || right.includes(''))
    return false
  const op = info.readUInt16LE(CONNTRACK.inverted) & CONNTRACK.stateFlag ? '!=' : 'in'
  return { match: { op, left: { ct: { key: 'state' } }, right } }
}

function portMatch(info: Buffer): object | false {
  if (info.length < MULTIPORT.bytes || info[MULTIPORT.kind] !== MULTIPORT.destination) return false
  const port = (i: number): number => info.readUInt16LE(MULTIPORT.ports + 2 * i)
  const set = []
  for (let i = 0; i < info[MULTIPORT.count]!; i++)
    set.push(info[MULTIPORT.isRange + i] ? { range: [port(i), port(++i)] } : port(i))
  const left = { payload: { protocol: 'th', field: 'dport' } }
  return { match: { op: info[MULTIPORT.inverted] ? '!=' : '==', left, right: { set } } }
}
