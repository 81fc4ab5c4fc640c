/** Turns the access lists of a dead daemon's eBPF programs off and on again. The programs keep forwarding. */
import { networkInterfaces } from 'node:os'
import { close, interfaceIndex } from '../../../system/linux/libc.ts'
import { PROGRAMS_NAME } from '../../linux/tc.ts'
import { Mapping } from '../loader/bpf-maps.ts'
import { programPosition } from '../loader/classifier.ts'
import { mapsOf } from '../loader/program-info.ts'
import { filterName, filterProgram } from '../loader/tc-filter.ts'
import { CONFIG, LAYOUT, SHARED } from './layout.ts'

/** Moves the index of the lists past the end of the `cells` map, where `search` finds no block. */
const LIFTED = 1 << 30

/** @returns false if programs are attached whose maps are inaccessible or have another layout */
export function setListsLifted(isLifted: boolean): boolean {
  const place = Object.keys(networkInterfaces())
    .map((name) => programPosition(interfaceIndex(name), false, false))
    .find((one) => filterName(one) === PROGRAMS_NAME)
  if (place === undefined) return true
  const maps = mapsOf(filterProgram(place) ?? 0)
  const found = maps.find(({ name, valueBytes }) => name === 'dpr.bss' && valueBytes === SHARED.bytes)
  const shared = found && new Mapping(found.fd, SHARED.bytes)
  try {
    if (shared?.words[0] !== LAYOUT) return false
    const { view } = shared
    const at = SHARED.images + (view.getUint32(SHARED.current, true) & 1) * CONFIG.bytes + CONFIG.access
    const access = view.getUint32(at, true)
    if (access !== 0) view.setUint32(at, isLifted ? access | LIFTED : access & ~LIFTED, true)
    return true
  } finally {
    shared?.close()
    for (const { fd } of maps) close(fd)
  }
}
