/** The forwarding part of a simulated host, for one daemon process. It supports IPv4, without WireGuard or NAT mode. */
import type { FallbackDecap } from '../../../datapath/kernel/fallback.ts'
import { RequestMeter } from '../../../datapath/requests/request-meter.ts'
import { tunRequirement } from '../../../node/base/config/tun-requirement.ts'
import type { DatapathChoice, DatapathRequest, FloatingIpFilter, Forwarding } from '../../../node/host/forwarding.ts'
import { parseIpv4 } from '../../../system/ip/ip-text.ts'
import type { Process } from '../machine/kernel.ts'
import { SimulatedBypass } from './bypass.ts'
import { SimulatedDatapath } from './datapath.ts'
import { SimulatedDelivery } from './delivery.ts'
import type { Fallback, SimulatedFilters } from './filters.ts'
import { SimulatedFloatingFilter } from './floating-filter.ts'
import { simulatedArpFallback, SimulatedSetup } from './host-setup.ts'
import { MeterFeed } from './meter-feed.ts'
import { SimulatedPrograms } from './programs.ts'
import { flowTableEntriesFor } from '../../../datapath/flows/table-size.ts'

const nothing = (): void => undefined

export function simulatedForwarding(filters: SimulatedFilters, process: Process): Forwarding {
  return {
    choose: (request) => choose(filters, process, request),
    arpFallback: () => simulatedArpFallback(filters, process),
    fallbackDecap: () => fallbackDecap(filters),
    // The simulated networks pass IPIP, so tunnel packets get no UDP header.
    udpTunnels: () => ({ attach: nothing, isMissing: () => false, setMembers: nothing, close: nothing }),
    floatingFilter: () => floatingFilter(filters),
  }
}

function choose(
  filters: SimulatedFilters,
  process: Process,
  { config, awaitsMembersMs }: DatapathRequest,
): DatapathChoice {
  const { kernel } = filters
  const isTun = config.datapath.engine === 'tun' || tunRequirement(config) !== undefined
  const delivery = filters.delivery ?? new SimulatedDelivery(kernel.now)
  const programs = isTun ? undefined : (filters.programs ?? new SimulatedPrograms(kernel, delivery))
  const bypass = isTun && config.datapath.bypass ? new SimulatedBypass() : undefined
  const loaded = { delivery, programs, bypass, meter: new MeterFeed(kernel.now) }
  const meter = new RequestMeter(loaded.meter.words, Math.floor(Math.random() * 2 ** 32))
  const isAttached = (): boolean => delivery.meter === loaded.meter
  return {
    programs: programs && { hook: 'tc', isContinued: programs === filters.programs, isRecreated: false },
    delivery: {
      slots: delivery.openSlots(),
      meter,
      isRecoverable: true,
      get hasEgress() {
        return isAttached() || undefined
      },
      mayHaveAnswered: (client, port, sinceMs) => !isAttached() || delivery.wasAnswered(client, port, sinceMs),
      releaseDevice: nothing,
    },
    status() {
      if (isTun && bypass === undefined) return { active: false, reason: 'datapath.bypass is false' }
      return isAttached() && filters.steering
        ? { active: true }
        : { active: false, reason: 'no interface has steering filters' }
    },
    createDatapath: (settings) =>
      new SimulatedDatapath(
        { ...settings, flowTableEntries: config.datapath.flowTableEntries ?? flowTableEntriesFor(0) },
        { filters, process, loaded, awaitsMembersMs },
      ),
    createSetup: () => new SimulatedSetup(filters, process, loaded),
    close: () => meter.close(),
  }
}

function fallbackDecap(filters: SimulatedFilters): FallbackDecap {
  const maps: Fallback = { members: new Set(), vips: new Set() }
  return {
    attach: () => void (filters.fallback = maps),
    setMembers: (addresses) => void (maps.members = new Set(addresses.map(parseIpv4))),
    setVips: (addresses) => void (maps.vips = new Set(addresses.map(parseIpv4))),
    setScreening: nothing,
    isMissing: () => filters.fallback === undefined,
    detach: () => void (filters.fallback = undefined),
  }
}

function floatingFilter(filters: SimulatedFilters): FloatingIpFilter {
  const filter = new SimulatedFloatingFilter()
  return Object.assign(filter, {
    attach: () => void (filters.floating = { filter, device: filters.device }),
    isMissing: () => filters.floating === undefined,
    close: nothing,
  })
}
