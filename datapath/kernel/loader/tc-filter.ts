/**
 * Attaches and detaches eBPF tc filters through hand-built rtnetlink messages, because tc(8) cannot use a file
 * descriptor that another process holds. Only a filter with the same interface, priority, handle and kind is ever
 * replaced or deleted, so third-party filters are safe. The layouts are from linux/rtnetlink.h and linux/pkt_cls.h:
 *
 *     nlmsghdr 16: length u32, type u16, flags u16, sequence u32, port u32
 *     tcmsg    20: family u8, pad 3, ifindex s32, handle u32, parent u32, priority u16 and protocol be16 in one u32
 *     attributes:  length u16 (with its header of 4), type u16, value, padded to 4
 */
import { HostError } from '../../../system/errors.ts'
import { getSystemErrorMessage } from 'node:util'
import * as libc from '../../../system/linux/libc.ts'
import {
  attributeAt,
  encodeRequest,
  nestedAttribute,
  NLM_F_ACK,
  NLM_F_DUMP,
  NLMSG_ERROR,
  NLMSG_HEADER_BYTES,
  query,
  readMessages,
  textAttribute,
  u32Attribute,
  withSocket,
} from '../../../system/linux/netlink.ts'

/** Constants from the kernel ABI. */
const NETLINK_CAP_ACK = 10
const NETLINK_EXT_ACK = 11
const RTM_NEWTFILTER = 44
const RTM_DELTFILTER = 45
const RTM_GETTFILTER = 46
const NLM_F_ACK_TLVS = 0x200
const NLM_F_CREATE = 0x400
const NLMSGERR_ATTR_MSG = 1
const TC_H_CLSACT_INGRESS = 0xfffffff2
const TC_H_CLSACT_EGRESS = 0xfffffff3
const ETH_P_IP = 0x0800
const ETH_P_ARP = 0x0806
const ETH_P_IPV6 = 0x86dd
const TCA_KIND = 1
const TCA_OPTIONS = 2
const TCA_BPF_FD = 6
const TCA_BPF_NAME = 7
const TCA_BPF_FLAGS = 8
const TCA_BPF_ID = 11
const TCA_BPF_FLAG_ACT_DIRECT = 1
const TCMSG_BYTES = 20
/** Offset of the attributes in a filter message. */
const FILTER_ATTRIBUTES_AT = NLMSG_HEADER_BYTES + TCMSG_BYTES
/** Offset of the attributes in an NLMSG_ERROR: after its header, the errno and the request's header. */
const ACK_ATTRIBUTES_AT = 2 * NLMSG_HEADER_BYTES + 4

const KIND = 'bpf'
const HANDLE = 1
/** Limits a listing to about 500 filters, or a few milliseconds. */
const LISTED_DATAGRAMS_MAX = 8

export interface FilterPosition {
  ifindex: number
  priority: number
  /** True to match IPv6 frames instead of IPv4. */
  isIpv6?: true
  /** True to match ARP frames instead. */
  isArp?: true
  /** True to attach on egress instead of ingress. */
  isEgress?: true
}

/** The kernel's response: an errno (0 on success) and its extended ACK message or the errno description. */
export interface NetlinkAck {
  errno: number
  reason: string
}

/**
 * Attaches a direct-action program for untagged frames of one address family. An existing DPR filter is replaced
 * atomically.
 */
export function putFilter(place: FilterPosition, programFd: number, name: string): NetlinkAck {
  return request(encodePut(place, programFd, name))
}

/**
 * Like `putFilter`, but never replaces a filter that has another name.
 * @param what describes the filter in the error message
 * @throws HostError E_NO_BPF
 */
export function putOwnFilter(
  interfaceName: string,
  place: FilterPosition,
  programFd: number,
  name: string,
  what: string,
): void {
  const holder = filterName(place)
  const priority = `tc ${place.isEgress === true ? 'egress' : 'ingress'} priority ${place.priority}`
  const { errno, reason } =
    holder === undefined || holder === name
      ? putFilter(place, programFd, name)
      : { errno: -1, reason: `${priority} is used by the filter ${holder}` }
  if (errno === 0) return
  throw new HostError(
    'E_NO_BPF',
    `cannot attach ${what} to ${interfaceName}: ${reason}`,
    `Check that the daemon has CAP_NET_ADMIN, the kernel has CONFIG_NET_CLS_BPF, and ${priority} is free.`,
  )
}

export function removeFilter(place: FilterPosition): NetlinkAck {
  return request(encodeRemove(place))
}

/** Returns the ID of the eBPF program at a filter position, or undefined if there is none. */
export function filterProgram(place: FilterPosition): number | undefined {
  return filterOption(place, TCA_BPF_ID)?.readUInt32LE(0)
}

/** Returns the name of the eBPF filter at a position, even a third-party one, or undefined if there is none. */
export function filterName(place: FilterPosition): string | undefined {
  return textOf(filterOption(place, TCA_BPF_NAME))
}

function textOf(value: Buffer | undefined): string | undefined {
  return value?.toString('latin1').replace(/\0.*$/su, '')
}

/** Lists the filters of a hook. Only eBPF filters have a name. Returns undefined if the list would be incomplete. */
export function listFilters(ifindex: number, isEgress: boolean) {
  const filters: { priority: number; kind: string | undefined; name: string }[] = []
  const tcmsg = Buffer.alloc(TCMSG_BYTES)
  tcmsg.writeInt32LE(ifindex, 4)
  tcmsg.writeUInt32LE(isEgress ? TC_H_CLSACT_EGRESS : TC_H_CLSACT_INGRESS, 12)
  const makeRequest = (sequence: number) => encodeRequest(RTM_GETTFILTER, NLM_F_DUMP, sequence, tcmsg)
  const result = withSocket(libc.NETLINK_ROUTE, [], (fd) =>
    query(fd, makeRequest, LISTED_DATAGRAMS_MAX, (datagram, bytes, dump) =>
      readMessages(datagram, bytes, dump, (_, body, end) => {
        const attributes = Buffer.from(datagram.buffer).subarray(body + TCMSG_BYTES, end)
        const kind = textOf(attributeAt(attributes, TCA_KIND))
        // Each priority begins with a message that has no handle.
        if (kind === KIND && datagram.getUint32(body + 8, true) === 0) return
        const name = kind === KIND ? textOf(attributeAt(attributes, TCA_OPTIONS, TCA_BPF_NAME)) : undefined
        filters.push({ priority: datagram.getUint16(body + 18, true), kind, name: name ?? '' })
      }),
    ),
  )
  return result?.done === true && result.errno === 0 && !result.interrupted ? filters : undefined
}

function filterOption(place: FilterPosition, type: number): Buffer | undefined {
  const reply = exchange(encode(RTM_GETTFILTER, 0, place))
  if (!Buffer.isBuffer(reply) || reply.length < FILTER_ATTRIBUTES_AT) return undefined
  if (reply.readUInt16LE(4) !== RTM_NEWTFILTER) return undefined
  return attributeAt(reply.subarray(FILTER_ATTRIBUTES_AT, reply.readUInt32LE(0)), TCA_OPTIONS, type)
}

export function encodePut(place: FilterPosition, programFd: number, name: string): Buffer {
  const options = nestedAttribute(TCA_OPTIONS, [
    u32Attribute(TCA_BPF_FD, programFd),
    textAttribute(TCA_BPF_NAME, name),
    u32Attribute(TCA_BPF_FLAGS, TCA_BPF_FLAG_ACT_DIRECT),
  ])
  return encode(RTM_NEWTFILTER, NLM_F_CREATE, place, options)
}

export function encodeRemove(place: FilterPosition): Buffer {
  return encode(RTM_DELTFILTER, 0, place)
}

/** Parses an NLMSG_ERROR: the negative errno, the request's header, then optional NETLINK_EXT_ACK attributes. */
export function decodeNetlinkAck(reply: Buffer): NetlinkAck {
  if (reply.length < ACK_ATTRIBUTES_AT || reply.readUInt16LE(4) !== NLMSG_ERROR)
    throw new Error('rtnetlink reply is not an acknowledgment')
  const errno = Math.abs(reply.readInt32LE(NLMSG_HEADER_BYTES))
  const attributes = reply.subarray(ACK_ATTRIBUTES_AT, reply.readUInt32LE(0))
  const message =
    (reply.readUInt16LE(6) & NLM_F_ACK_TLVS) === 0 ? undefined : attributeAt(attributes, NLMSGERR_ATTR_MSG)
  return { errno, reason: message?.subarray(0, -1).toString('latin1') ?? describe(errno) }
}

/** Sends a request and returns its acknowledgment. */
function request(message: Buffer): NetlinkAck {
  const reply = exchange(message)
  return Buffer.isBuffer(reply) ? decodeNetlinkAck(reply) : reply
}

/** Sends a message and returns the first reply, or the socket error. */
function exchange(message: Buffer): Buffer | NetlinkAck {
  // Older kernels lack these two options. They still acknowledge requests, but without an error message.
  const result = withSocket(libc.NETLINK_ROUTE, [NETLINK_CAP_ACK, NETLINK_EXT_ACK], (fd) => {
    let reply: Buffer | undefined
    const copy = (datagram: DataView, bytes: number) => (reply = Buffer.from(datagram.buffer.slice(0, bytes)))
    query(fd, () => message, 1, copy)
    return reply ?? lastError()
  })
  return result ?? lastError()
}

function lastError(): NetlinkAck {
  const errno = libc.errno()
  return { errno, reason: describe(errno) }
}

function describe(errno: number): string {
  return errno === 0 ? '' : getSystemErrorMessage(-errno)
}

function encode(type: number, flags: number, place: FilterPosition, ...attributes: Buffer[]): Buffer {
  const tcmsg = Buffer.alloc(TCMSG_BYTES)
  tcmsg.writeInt32LE(place.ifindex, 4)
  tcmsg.writeUInt32LE(HANDLE, 8)
  tcmsg.writeUInt32LE(place.isEgress === true ? TC_H_CLSACT_EGRESS : TC_H_CLSACT_INGRESS, 12)
  tcmsg.writeUInt16BE(place.isArp === true ? ETH_P_ARP : place.isIpv6 === true ? ETH_P_IPV6 : ETH_P_IP, 16)
  tcmsg.writeUInt16LE(place.priority, 18)
  return encodeRequest(type, NLM_F_ACK | flags, 0, tcmsg, textAttribute(TCA_KIND, KIND), ...attributes)
}
