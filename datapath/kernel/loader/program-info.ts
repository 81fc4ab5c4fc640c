/**
 * Finds the maps of an attached eBPF program. Maps live as long as their program, so the next daemon can reuse them
 * without pinning them in bpffs, which may not be mounted.
 */
import * as libc from '../../../system/linux/libc.ts'
import { Mapping, putAddress } from './bpf-maps.ts'

/** bpf(2) commands, from `enum bpf_cmd`. */
const PROG_GET_FD_BY_ID = 13
const MAP_GET_FD_BY_ID = 14
const OBJ_GET_INFO_BY_FD = 15
const PROG_QUERY = 16
/** Attach type, from `enum bpf_attach_type`. */
const TCX_INGRESS = 46
const ATTRIBUTES_BYTES = 16
/** Size of the `bpf_attr` variant for BPF_PROG_QUERY, and the offset of its program count. */
const QUERY_BYTES = 64
const QUERY_COUNT = 24
const MAPS_MAX = 32
/** Size of `struct bpf_prog_info` through its name field, and field offsets. */
const PROGRAM_INFO_BYTES = 80
const PROGRAM_ID = 4
const PROGRAM_MAP_COUNT = 52
const PROGRAM_MAP_IDS = 56
const PROGRAM_NAME = 64
/** Size of `struct bpf_map_info` through its name field, and field offsets. */
const MAP_INFO_BYTES = 40
const MAP_VALUE_BYTES = 12
const MAP_ENTRIES = 16
const MAP_NAME = 24
const NAME_BYTES = 16

export interface AttachedMap {
  fd: number
  name: string
  valueBytes: number
  entriesMax: number
}

/**
 * Opens the maps of the program with this ID. Returns an empty list if the program is gone or inaccessible. The caller
 * must close the maps.
 */
export function mapsOf(id: number): AttachedMap[] {
  const program = byId(PROG_GET_FD_BY_ID, id)
  if (program < 0) return []
  using _program = libc.closing(program)
  return mapIds(program)
    .map((mapId) => byId(MAP_GET_FD_BY_ID, mapId))
    .filter((fd) => fd >= 0)
    .map(describe)
}

/** Reads the layout number of the map `dpr.bss` or `delivery`, which is the first word in every layout. */
export function layoutOf({ fd }: AttachedMap): number {
  const memory = new Mapping(fd, 4)
  const layout = memory.view.getUint32(0, true)
  memory.close()
  return layout
}

/** Returns the kernel ID of a loaded program. */
export function programId(fd: number): number {
  info.bytes.fill(0)
  readInfo(fd, PROGRAM_INFO_BYTES)
  return info.view.getUint32(PROGRAM_ID, true)
}

/** Returns the name of a program ID. Undefined if the program is gone or this process lacks CAP_SYS_ADMIN. */
export function programName(id: number): string | undefined {
  const fd = byId(PROG_GET_FD_BY_ID, id)
  if (fd < 0) return undefined
  info.bytes.fill(0)
  const isKnown = readInfo(fd, PROGRAM_INFO_BYTES)
  libc.close(fd)
  return isKnown ? nameAt(PROGRAM_NAME) : undefined
}

/** True if an interface has tcx ingress programs (Linux 6.6 and later), which run before all tc filters. */
export function hasEarlyProgram(ifindex: number): boolean {
  query.bytes.fill(0)
  query.view.setUint32(0, ifindex, true)
  query.view.setUint32(4, TCX_INGRESS, true)
  return libc.bpf(PROG_QUERY, query.address, QUERY_BYTES) >= 0 && query.view.getUint32(QUERY_COUNT, true) > 0
}

const attributes = new libc.NativeMemory(ATTRIBUTES_BYTES)
const query = new libc.NativeMemory(QUERY_BYTES)
const info = new libc.NativeMemory(PROGRAM_INFO_BYTES)
const ids = new libc.NativeMemory(MAPS_MAX * 4)

function byId(command: number, id: number): number {
  attributes.bytes.fill(0)
  attributes.view.setUint32(0, id, true)
  return libc.bpf(command, attributes.address, ATTRIBUTES_BYTES)
}

function readInfo(fd: number, bytes: number): boolean {
  attributes.bytes.fill(0)
  attributes.view.setUint32(0, fd, true)
  attributes.view.setUint32(4, bytes, true)
  putAddress(attributes.view, 8, info.address)
  return libc.bpf(OBJ_GET_INFO_BY_FD, attributes.address, ATTRIBUTES_BYTES) >= 0
}

function mapIds(program: number): number[] {
  info.bytes.fill(0)
  info.view.setUint32(PROGRAM_MAP_COUNT, MAPS_MAX, true)
  putAddress(info.view, PROGRAM_MAP_IDS, ids.address)
  if (!readInfo(program, PROGRAM_INFO_BYTES)) return []
  const count = Math.min(MAPS_MAX, info.view.getUint32(PROGRAM_MAP_COUNT, true))
  return Array.from({ length: count }, (_, i) => ids.view.getUint32(i * 4, true))
}

function nameAt(at: number): string {
  return Buffer.from(info.bytes.subarray(at, at + NAME_BYTES))
    .toString('latin1')
    .split('\0', 1)[0]!
}

function describe(fd: number): AttachedMap {
  info.bytes.fill(0)
  readInfo(fd, MAP_INFO_BYTES)
  return {
    fd,
    name: nameAt(MAP_NAME),
    valueBytes: info.view.getUint32(MAP_VALUE_BYTES, true),
    entriesMax: info.view.getUint32(MAP_ENTRIES, true),
  }
}
