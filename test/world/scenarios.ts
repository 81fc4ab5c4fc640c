/** Named plans. Each known problem has one that shows it, and each fixed one has one that must pass. */
import type { Plan } from '../../lab/world/plan.ts'
import { RECORDED } from './recorded-scenarios.ts'
import { BY_REQUESTS, plan } from './scripted-plan.ts'

const CLOUD = { mode: 'floating-ip' } as const
const AWS = {
  ...CLOUD,
  delivery: 'node-ip',
  moves: { moveMs: 2_000, filter: { order: 'after', skewMs: 300 } },
} as const
const ACTIVE_PASSIVE = { services: ['db'], database: 'active-passive' } as const

export const SCENARIOS: Readonly<Record<string, Plan>> = {
  // Known problems
  'idle-clients-not-listed': plan({ nodes: 2 }, [
    ['power-loss', 'h1', 0, 3],
    ['power-loss', 'h2', 0.5, 3],
  ]),
  'receiver-without-dpr-resets': plan(AWS, [['power-loss', 'h1', 0, 1]]),
  'udp-session-not-reported': plan({ ...CLOUD, nodes: 2, moves: { moveMs: 6_000 }, services: ['voice'] }, [
    ['stall', 'h1', 0, 40],
  ]),
  'udp-session-during-tun-crash': plan(
    {
      mode: 'floating-ip',
      datapath: 'tun',
      policy: 'above-average',
      services: ['web', 'voice', 'ftp'],
      delivery: 'anchor',
      moves: { moveMs: 6_000, blackoutMs: 1_000 },
      hasLongLivedClients: false,
    },
    [['crash', 'h1', 0, 21.124]],
    1_761,
  ),
  'host-answers-no-probe': plan({ mode: 'node-ip', datapath: 'tun' }, [
    ['stall', 'h3', 0, 8],
    ['gossip-and-ping', 'h3', 0, 8],
  ]),
  'earlier-socket-captures-connection': plan(
    { ...BY_REQUESTS, mode: 'anycast', services: ['web', 'ftp', 'db'] },
    [
      ['partial', 'h3 h2', 0, 31.562],
      ['power-loss', 'h1', 33.036, 5.101],
      ['stall', 'h3', 38.288, 23.691],
    ],
    903_152,
  ),

  // These must pass.
  'stopped-host-not-monitored': plan(
    { mode: 'node-ip', nodes: 4, services: ['web', 'voice'], dns: true },
    [
      ['stop', 'h3', 0, 12.532],
      ['power-loss', 'h3', 13.521, 30.525],
    ],
    1_453,
  ),
  'vip-on-both-sides': plan({ nodes: 2 }, [['partition', 'h1', 0, 75]]),
  'partitioned-vip-owner-dies': plan({ nodes: 2 }, [
    ['partition', 'h1', 0, 10],
    ['power-loss', 'h2', 9, 30],
  ]),
  'address-partitioned-from-primary': plan({ ...CLOUD, nodes: 2, services: ['web', 'db'] }, [
    ['partition', 'h2', 0, 25],
  ]),
  'partitioned-holder-dies': plan({ ...CLOUD, nodes: 2 }, [
    ['partition', 'h2', 0, 10],
    ['power-loss', 'h2', 9, 30],
  ]),
  'floating-ip-taken-back-by-minority': plan({ ...CLOUD, moves: { moveMs: 2_000 } }, [
    ['no-receive', 'h1', 0, 4.5],
    ['partition', 'h1', 1.4, 30],
  ]),
  'drained-node-takes-address': plan(CLOUD, [
    ['drain', 'h3', 0, 40],
    ['dead-server', 'h3', 1, 39],
    ['partition', 'h3', 5, 35],
  ]),
  'assigned-but-no-packets': plan({ ...CLOUD, nodes: 2 }, [
    ['api-wrong', 'h1', 0, 5],
    ['power-loss', 'h1', 0, 35],
  ]),
  'manual-move-without-api': plan({ ...CLOUD, nodes: 2 }, [
    ['api-down', 'h1', 0, 35],
    ['power-loss', 'h1', 0, 35],
    ['reassign', 'h2', 5, 0],
  ]),
  'entry-node-cut-off-from-active-node': plan({ ...ACTIVE_PASSIVE, mode: 'anycast' }, [['partial', 'h1 h2', 0, 40]]),
  'public-port-dead-with-carrier': plan({ nodes: 2, layout: 'two-nics' }, [['dead-port', 'h1', 0, 45]]),
  'idle-clients-of-dead-owner': plan({ nodes: 4 }, [['power-loss', 'h1', 0, 45]]),
  'idle-clients-unknown-to-entry-node': plan({}, [
    ['crash', 'h1', 0, 6],
    ['power-loss', 'h1', 5, 10],
  ]),
  'idle-clients-of-anycast-node': plan({ mode: 'anycast' }, [['power-loss', 'h1', 0, 5]]),
  'removed-service-strands-clients': plan({ nodes: 2, mode: 'node-ip', services: ['web', 'ftp'] }, [
    ['remove-service', 'h1', 0, 45],
  ]),
  'lost-reset': plan({}, [
    ['no-transmit', 'h1', 0, 0.5],
    ['dead-server', 'h1', 0.1, 1],
  ]),
  'host-answers-only-at-service-port': plan({ mode: 'node-ip' }, [
    ['stall', 'h3', 0, 8],
    ['gossip-and-ping', 'h3', 0, 8],
  ]),
  'udp-sessions-without-daemon': plan({ services: ['voice'] }, [['crash', 'h1', 0, 40]]),
  'udp-sessions-after-tun-crash': plan({ services: ['voice'], datapath: 'tun' }, [['crash', 'h1', 0, 6]]),
  'stalled-node-loses-route': plan({ mode: 'anycast', datapath: 'tun' }, [['stall', 'h1', 0, 30]]),
  'redis-old-primary-returns': plan({ services: ['db'] }, [['old-primary', 'h1 h2', 0, 10]]),
  'standby-blip-takes-over': plan(ACTIVE_PASSIVE, [['isolation', 'h3', 0, 8]]),
  'panic-mode-uses-hung-server': plan({ nodes: 2 }, [['hung-server', 'h1', 0, 30]]),
  'role-on-both-sides': plan({ ...ACTIVE_PASSIVE, mode: 'anycast', hasLongLivedClients: false }, [
    ['partition', 'h1', 0, 20],
  ]),
  'switchover-from-stalled-node': plan({ services: ['db'] }, [
    ['stall', 'h1', 0, 22],
    ['switchover', 'h2', 0.5, 0],
  ]),
  'receiver-returns-during-move': plan({ ...AWS, confirmsEarly: true, moves: { moveMs: 6_000 } }, [
    ['crash', 'h1', 0, 11],
  ]),
  'reused-port-of-tunnelled-flow': plan(
    {
      ...BY_REQUESTS,
      mode: 'floating-ip',
      nodes: 4,
      datapath: 'tun',
      services: ['web', 'voice'],
      delivery: 'node-ip',
      moves: { moveMs: 6_000, blackoutMs: 1_000 },
      confirmsEarly: true,
    },
    [['gossip', 'h3', 0, 24.108]],
    11_720,
  ),
  'vip-stays-on-one-side': plan({ nodes: 2 }, [['partition', 'h1', 0, 12]]),
  'server-recovers-in-partition': plan({ nodes: 2 }, [
    ['dead-server', 'h2', 0, 3.3],
    ['partition', 'h1', 4.2, 25],
  ]),
  'router-reaches-isolated-node-first': plan({ mode: 'anycast', nodes: 2 }, [['isolation', 'h1', 0, 40]]),
  'router-reaches-new-node-first': plan({ mode: 'anycast' }, [
    ['partition', 'h3', 0, 8],
    ['join', 'h3', 0.5, 0],
  ]),
  'new-node-reaches-no-seed': plan({ mode: 'node-ip' }, [
    ['no-receive', 'h3', 0, 25],
    ['join', 'h3', 1, 0],
  ]),
  'reused-port-during-fault': plan({ hasLongLivedClients: false }, [['partition', 'h1', 0, 25]]),
  'reused-port-of-sticky-client': plan(
    { ...CLOUD, services: ['ftp'], moves: { moveMs: 6_000 }, hasLongLivedClients: false },
    [
      ['drain', 'h1', 0, 12],
      ['reload', 'h2', 13, 0],
    ],
  ),
  'reused-port-after-rehash': plan(
    { mode: 'anycast', datapath: 'tun', hasLongLivedClients: false },
    [
      ['restart', 'h1', 0, 0],
      ['drain', 'h1', 4, 20],
    ],
    3,
  ),
  'handshake-on-two-nodes': plan(
    { mode: 'anycast', layout: 'two-nics', services: ['web', 'ftp'], vips: 2, hasLongLivedClients: false },
    [
      ['dead-port', 'h2', 0, 5.649],
      ['stall', 'h2', 7.061, 1.223],
      ['drain', 'h3', 7.061, 5.775],
    ],
    163,
  ),
  'idle-clients-of-dead-backend': plan({ nodes: 4 }, [['power-loss', 'h4', 0, 45]]),
  'sticky-clients-of-unreachable-node': plan({ services: ['ftp'] }, [
    ['drain', 'h2', 0, 30],
    ['partial', 'h1 h2', 3, 27],
  ]),
  'sticky-clients-after-unnoticed-reboot': plan({ nodes: 2, mode: 'anycast', services: ['ftp'] }, [
    ['stop', 'h1', 0, 36],
    ['power-loss', 'h1', 2.6, 0.2],
  ]),
  'reboot-ends-drain': plan({ nodes: 2 }, [
    ['drain', 'h1', 0, 30],
    ['power-loss', 'h1', 1, 1],
  ]),
  'last-server-on-drained-peer': plan({ nodes: 2, mode: 'node-ip' }, [
    ['drain', 'h1', 0, 22],
    ['dead-server', 'h2', 1, 22],
  ]),
  'majority-returns-one-by-one': plan({ nodes: 4, hooks: true, moves: { moveMs: 300 } }, [['split', 'h1 h2', 0, 12]]),
  'sticky-clients-of-stalled-node': plan({ nodes: 2, mode: 'anycast', services: ['ftp'] }, [['stall', 'h1', 0, 4]], 4),
  'previous-owner-reconnects': plan({ datapath: 'tun', layout: 'two-nics' }, [
    ['stall', 'h1', 0, 12.4],
    ['dead-port', 'h3', 0.7, 3.1],
    ['isolation', 'h2', 3.9, 2.8],
  ]),
  'anycast-node-without-primary': plan({ mode: 'anycast', services: ['web', 'db'] }, [['partition', 'h3', 0, 20]]),
  ...RECORDED,
}
