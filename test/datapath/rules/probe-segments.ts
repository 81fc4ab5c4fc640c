/** The TCP fields by which the datapath recognizes probes and their replies. A fuzzer would never guess them. */
import { blindProbe } from '../../../datapath/packet/client-probe.ts'
import { ADDRESS_PROBE_SEQUENCE, ARRIVAL_FIRST_PORT } from '../../../datapath/packet/probes-layout.generated.ts'
import type { TcpFields } from '../../../lab/harness/packets.ts'

export const PROBE_SEGMENTS: readonly TcpFields[] = [
  { flags: 'S', sourcePort: ARRIVAL_FIRST_PORT, sequence: ADDRESS_PROBE_SEQUENCE },
  { flags: 'R', sourcePort: ARRIVAL_FIRST_PORT, sequence: ADDRESS_PROBE_SEQUENCE + 1 },
  { flags: 'SA', destinationPort: ARRIVAL_FIRST_PORT, acknowledgement: ADDRESS_PROBE_SEQUENCE + 1 },
  { flags: 'R', sequence: blindProbe(0).ack },
]
