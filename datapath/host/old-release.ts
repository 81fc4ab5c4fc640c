/** Recognizes the eBPF programs of releases before 0.4.0. This version cannot take over their flows. */
import { networkInterfaces } from 'node:os'
import { HostError } from '../../system/errors.ts'
import { close, interfaceIndex } from '../../system/linux/libc.ts'
import { deliveryProgram } from '../delivery/filters.ts'
import { programPosition } from '../kernel/loader/classifier.ts'
import { type AttachedMap, layoutOf, mapsOf } from '../kernel/loader/program-info.ts'
import { filterProgram } from '../kernel/loader/tc-filter.ts'

/** The flow map layout of 0.4.0. 0.3.0 has it too, but its delivery programs lack the map `overrides`. */
const LAYOUT_MIN = 5

/** @param found what was found, such as "the running daemon is version 0.3.0" */
export function oldReleaseError(found: string): HostError {
  return new HostError(
    'E_OLD_RELEASE',
    `${found}, and this version takes over only from 0.4.0 or later`,
    'Run `dpr node stop` on every node, or reboot it. Then install this version and start the daemons.',
  )
}

/**
 * Changes nothing. One interface with newer programs suffices, because an upgrade to 0.4.0 may have left old programs on
 * an interface that DPR no longer uses.
 * @throws HostError E_OLD_RELEASE
 */
export function refuseOldPrograms(): void {
  const interfaces = Object.keys(networkInterfaces()).map((name) => interfaceIndex(name))
  const deliveries = interfaces.map(deliveryProgram)
  const datapaths = interfaces.map((ifindex) => filterProgram(programPosition(ifindex, false, false)))
  const isOld =
    areAllOld(deliveries, 'delivery', (_, maps) => !maps.some(({ name }) => name === 'overrides')) ??
    areAllOld(datapaths, 'dpr.bss', (shared) => layoutOf(shared) < LAYOUT_MIN)
  if (isOld) throw oldReleaseError('the eBPF programs on this host are from a release before 0.4.0')
}

/** Judges the programs that have a map of this name. @returns undefined if there are none */
function areAllOld(
  programs: readonly (number | undefined)[],
  name: string,
  isOld: (named: AttachedMap, maps: readonly AttachedMap[]) => boolean,
): boolean | undefined {
  const verdicts = programs.flatMap((program) => {
    const maps = program === undefined ? [] : mapsOf(program)
    try {
      return maps.filter((map) => map.name === name).map((named) => isOld(named, maps))
    } finally {
      for (const { fd } of maps) close(fd)
    }
  })
  return verdicts.length === 0 ? undefined : verdicts.every(Boolean)
}
