/** Derives the datapath's settings from the configuration, for both the early and the normal start. */
import type { Config } from '../../base/config/keys.ts'
import { GARP_SCHEDULE_MS, GARP_EVERY_MS } from '../../base/constants.ts'
import type { Logger } from '../../base/log.ts'
import type { ClusterKeys } from '../../features/members/cluster-keys.ts'
import { awaitsMembersMs } from '../../features/members/members-file.ts'
import type { Forwarding, DatapathChoice, HostDatapath } from '../../host/forwarding.ts'
import { type HostAttachment, datapathLink } from '../../host/links/host-facts.ts'
import { vpnWithoutBpf } from '../../host/links/interface-support.ts'

/** See `Forwarding.choose`. @throws NodeError E_INTERFACE_UNKNOWN */
export function chooseDatapath(
  forwarding: Forwarding,
  config: Config,
  attachments: readonly HostAttachment[],
  log: Logger,
  savedFlows = 0,
): DatapathChoice {
  const interfaces = attachments.map(({ ifindex }) => ifindex)
  const choice = forwarding.choose({ config, interfaces, savedFlows, awaitsMembersMs: awaitsMembersMs(config), log })
  if (choice.delivery !== undefined || attachments.length !== 1 || !attachments[0]!.vpn) return choice
  choice.close()
  throw vpnWithoutBpf(attachments[0]!.interface)
}

/** Creates the datapath from the static configuration, without opening it. */
export function createDatapath(
  config: Config,
  attachments: readonly HostAttachment[],
  keys: ClusterKeys,
  choice: DatapathChoice,
): HostDatapath {
  return choice.createDatapath({
    device: config.datapath.device,
    links: attachments.map(datapathLink),
    announce: { scheduleMs: GARP_SCHEDULE_MS, everyMs: GARP_EVERY_MS },
    hashKey: keys.probeKeys[0]!,
    placementKey: keys.hashKey.bytes,
    probeKeys: keys.probeKeys,
  })
}
