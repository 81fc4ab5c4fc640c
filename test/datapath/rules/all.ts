/** Lists all forwarding rule test suites by name. */
import { addressProbeRules } from './address-probes.ts'
import { clientFilterRules } from './client-filters.ts'
import { coreRules } from './core.ts'
import { deadFlowRules } from './dead-flows.ts'
import { floatingIpRules } from './floating-ips.ts'
import { formerVipOwnerRules } from './former-vip-owner.ts'
import { fragmentRules } from './fragments.ts'
import { handshakeRules } from './handshakes.ts'
import { limitRules } from './limits.ts'
import { ownAddressRules } from './node-ip-mode.ts'
import { otherNicRules } from './other-nics.ts'
import { peerClientRules } from './peer-clients.ts'
import { quicRules } from './quic.ts'
import { retransmittedSynRules } from './retransmitted-syn.ts'
import { reusedPortRules } from './reused-port.ts'
import { serviceRules } from './services.ts'
import { tcpRules } from './tcp.ts'
import { tunnelRules } from './tunnel.ts'
import { udpRules } from './udp.ts'

export const RULES = {
  core: coreRules,
  tcp: tcpRules,
  'dead-flows': deadFlowRules,
  limits: limitRules,
  tunnel: tunnelRules,
  'former-announcer': formerVipOwnerRules,
  fragments: fragmentRules,
  udp: udpRules,
  quic: quicRules,
  'own-addresses': ownAddressRules,
  'floating-ips': floatingIpRules,
  handshakes: handshakeRules,
  'retransmitted-syn': retransmittedSynRules,
  'reused-port': reusedPortRules,
  services: serviceRules,
  'client-filters': clientFilterRules,
  'address-probes': addressProbeRules,
  'other-nics': otherNicRules,
  'peer-clients': peerClientRules,
} as const
