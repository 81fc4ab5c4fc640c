/** Plans that once failed, or that fail with a seeded bug. One that was drawn at random keeps its seed for the delays. */
/* oxlint-disable oxc/approx-constant -- the numbers are times */
import type { Plan } from '../../lab/world/plan.ts'
import { BY_REQUESTS, plan } from './scripted-plan.ts'

export const RECORDED: Readonly<Record<string, Plan>> = {
  // Who holds an address
  'all-nodes-reconnect-at-once': plan(
    {
      mode: 'floating-ip',
      nodes: 4,
      services: ['web', 'voice', 'ftp'],
      delivery: 'anchor',
      moves: { moveMs: 1_000 },
      confirmsEarly: true,
      hasLongLivedClients: false,
    },
    [
      ['dead-router', 'h3 h1', 0, 3.651],
      ['api-wrong', 'h4 h3', 0.56, 1.793],
    ],
    1_220_027,
  ),
  'owner-stops-during-one-way-cut': plan(
    { ...BY_REQUESTS, nodes: 2, services: ['web', 'voice', 'ftp'], hasLongLivedClients: false },
    [
      ['no-receive', 'h2', 0, 2.359],
      ['one-way', 'h2 h1', 7.359, 41.77],
      ['stop', 'h1', 8.511, 7.524],
    ],
    940_222,
  ),
  'owner-restarts-in-split-with-hooks': plan(
    { nodes: 4, datapath: 'tun', hooks: true, moves: { moveMs: 300 } },
    [
      ['split', 'h1 h3', 0, 6.252],
      ['restart', 'h1', 0.974, 0],
      ['no-receive', 'h3', 2.028, 28.885],
    ],
    940_484,
  ),
  'node-joins-during-partition': plan(
    { ...BY_REQUESTS, datapath: 'tun', layout: 'two-nics', vips: 2 },
    [
      ['join', 'h3', 2.269, 0],
      ['partition', 'h2', 0, 42.89],
    ],
    941_993,
  ),
  'node-joins-during-split': plan(
    { nodes: 4, datapath: 'tun', layout: 'two-nics', services: ['web', 'voice'] },
    [
      ['join', 'h4', 2.915, 0],
      ['restart', 'h3', 0, 0],
      ['split', 'h1 h3', 0.675, 38.279],
    ],
    942_701,
  ),
  'holder-restarts-in-partition': plan(
    {
      mode: 'floating-ip',
      policy: 'above-average',
      services: ['web', 'voice', 'ftp'],
      moves: { moveMs: 6_000, blackoutMs: 1_000 },
    },
    [
      ['partition', 'h1', 0, 35.989],
      ['restart', 'h1', 0.166, 0],
    ],
    943_624,
  ),
  'primary-deaf-after-partition': plan(
    {
      ...BY_REQUESTS,
      mode: 'floating-ip',
      nodes: 2,
      services: ['web', 'db'],
      delivery: 'anchor',
      moves: { moveMs: 6_000, blackoutMs: 1_000 },
      confirmsEarly: true,
    },
    [
      ['partition', 'h1', 0, 4.819],
      ['no-receive', 'h1', 9.819, 25.997],
    ],
    944_396,
  ),
  'owner-crashes-in-second-partition': plan(
    { ...BY_REQUESTS, nodes: 2, services: ['web', 'voice', 'ftp'] },
    [
      ['partition', 'h1', 0, 26.089],
      ['partition', 'h2', 27.415, 36.521],
      ['crash', 'h1', 28.377, 0.519],
    ],
    944_440,
  ),
  'floating-ip-stays-in-one-way-cut': plan(
    {
      mode: 'floating-ip',
      nodes: 2,
      policy: 'above-average',
      load: 'cpu',
      services: ['web', 'db'],
      database: 'active-passive',
      delivery: 'node-ip',
      moves: { moveMs: 2_000, filter: { order: 'after', skewMs: 300 } },
      hasLongLivedClients: false,
    },
    [
      ['one-way', 'h2 h1', 0, 42.563],
      ['partition', 'h2', 1.299, 3.306],
    ],
    7_070_002,
  ),

  // The order of preference, and starting nodes
  'anycast-node-joins-without-gossip': plan(
    { mode: 'anycast', nodes: 4, policy: 'above-average', load: 'cpu', hasLongLivedClients: false },
    [
      ['join', 'h4', 1.634, 0],
      ['gossip', 'h4', 0, 38.855],
    ],
    941_251,
  ),
  'drain-while-other-server-hangs': plan(
    { mode: 'anycast', nodes: 2, layout: 'two-nics', services: ['web', 'voice', 'db'] },
    [
      ['hung-server', 'h1', 0, 27.308],
      ['stall', 'h1', 1.152, 1.149],
      ['drain', 'h2', 1.152, 37.599],
    ],
    941_880,
  ),
  'reload-while-restarted-peer-stalls': plan(
    { ...BY_REQUESTS, mode: 'node-ip', services: ['web', 'voice', 'ftp'], hasLongLivedClients: false },
    [
      ['restart', 'h2', 0, 0],
      ['stall', 'h2', 1.199, 1.103],
      ['reload', 'h1', 1.199, 0],
    ],
    943_209,
  ),
  'drain-while-other-server-is-dead': plan(
    {
      mode: 'anycast',
      nodes: 2,
      datapath: 'tun',
      policy: 'above-average',
      services: ['web', 'voice', 'ftp'],
      hasLongLivedClients: false,
    },
    [
      ['dead-server', 'h1', 0, 44.962],
      ['stall', 'h1', 0.215, 1.156],
      ['drain', 'h2', 0.215, 36.565],
    ],
    944_084,
  ),

  // What the status says about unreachable peers
  'status-of-drain-during-one-way-cut': plan(
    { nodes: 2, layout: 'two-nics', services: ['web', 'voice', 'db'] },
    [
      ['no-transmit', 'h1', 0, 5.824],
      ['one-way', 'h1 h2', 0.196, 43.721],
      ['stall', 'h2', 1.414, 1.172],
      ['drain', 'h1', 1.414, 25.015],
    ],
    940_596,
  ),
  'status-after-stops-with-dns': plan(
    { ...BY_REQUESTS, mode: 'node-ip', dns: true },
    [
      ['stop', 'h3', 0, 10.727],
      ['no-receive', 'h3', 15.727, 23.656],
      ['stop', 'h2', 40.056, 1.818],
    ],
    940_881,
  ),
  'status-of-hung-server-with-stalled-peer': plan(
    { ...BY_REQUESTS, nodes: 2, hasLongLivedClients: false },
    [
      ['hung-server', 'h1', 0, 9.282],
      ['stall', 'h2', 0.314, 44.105],
      ['crash', 'h1', 45.812, 1.533],
    ],
    942_156,
  ),
  'status-of-stall-after-one-way-cut': plan(
    { ...BY_REQUESTS, nodes: 2, services: ['web', 'ftp', 'db'], vips: 2 },
    [
      ['dead-server', 'h2', 0, 24.563],
      ['one-way', 'h2 h1', 29.563, 36.387],
      ['stall', 'h1', 67.058, 40.352],
    ],
    943_330,
  ),
  'status-of-anycast-primary-in-one-way-cut': plan(
    { mode: 'anycast', nodes: 2, policy: 'above-average', services: ['web', 'db'] },
    [
      ['hung-server', 'h1', 0, 0.928],
      ['no-transmit', 'h2', 5.928, 4.281],
      ['one-way', 'h1 h2', 15.209, 21.442],
    ],
    943_347,
  ),

  // Other causes
  'session-on-replica-after-crash': plan(
    {
      mode: 'floating-ip',
      nodes: 2,
      services: ['web', 'voice', 'ftp', 'db'],
      delivery: 'anchor',
      moves: { moveMs: 6_000, blackoutMs: 1_000 },
    },
    [
      ['stop', 'h1', 0, 21.386],
      ['crash', 'h2', 21.85, 0.749],
    ],
    1_327,
  ),
  'floating-ip-partition-after-stall': plan(
    {
      mode: 'floating-ip',
      policy: 'above-average',
      services: ['web', 'voice', 'ftp', 'db'],
      database: 'active-passive',
      delivery: 'anchor',
      moves: { moveMs: 1_000 },
      hasLongLivedClients: false,
    },
    [
      ['client-loss', 'h1', 0, 1.2],
      ['power-loss', 'h1', 1.1, 9.604],
      ['stall', 'h2', 10.963, 1.058],
      ['gossip-and-ping', 'h2', 12.968, 21.99],
    ],
    1_420,
  ),
  'floating-ip-partition-just-after-stall': plan(
    {
      mode: 'floating-ip',
      policy: 'above-average',
      services: ['web', 'ftp', 'db'],
      database: 'active-passive',
      moves: { moveMs: 2_000, filter: { order: 'after', skewMs: 300 } },
      confirmsEarly: true,
      hasLongLivedClients: false,
    },
    [
      ['stall', 'h1', 0, 1.258],
      ['gossip-and-ping', 'h1', 1.517, 40.561],
    ],
    862_837,
  ),
  'node-starts-while-floating-ip-is-partitioned': plan(
    {
      mode: 'floating-ip',
      policy: 'above-average',
      services: ['web', 'ftp', 'db'],
      database: 'active-passive',
      delivery: 'node-ip',
      moves: { moveMs: 2_000, filter: { order: 'after', skewMs: 300 } },
      confirmsEarly: true,
    },
    [
      ['stop', 'h1', 0, 9.374],
      ['partition', 'h2', 0.881, 28.692],
    ],
    863_876,
  ),
  'stop-missed-by-peers': plan(
    { mode: 'anycast', policy: 'above-average', services: ['web', 'voice', 'ftp', 'db'], hasLongLivedClients: false },
    [
      ['stop', 'h2', 0, 1.386],
      ['no-transmit', 'h2', 0.725, 4.777],
    ],
    792,
  ),
  'reused-port-during-refused-failback': plan(
    { nodes: 4, layout: 'two-segments', services: ['web', 'voice'] },
    [
      ['join', 'h4', 2.313, 0],
      ['no-transmit', 'h1', 0, 21.383],
      ['dead-server', 'h4', 26.383, 22.687],
    ],
    866_120,
  ),
  'tun-crash-with-blocked-gossip': plan(
    {
      ...BY_REQUESTS,
      mode: 'node-ip',
      nodes: 2,
      datapath: 'tun',
      services: ['web', 'voice'],
      dns: true,
      hasLongLivedClients: false,
    },
    [
      ['stall', 'h2', 0, 1.101],
      ['drain', 'h1', 0, 26.352],
      ['crash', 'h1', 31.352, 11.826],
      ['gossip-and-ping', 'h2', 32.306, 44.422],
    ],
    651,
  ),
  'floating-ip-at-suspect-node': plan(
    {
      ...BY_REQUESTS,
      mode: 'floating-ip',
      services: ['web', 'voice', 'db'],
      database: 'active-passive',
      delivery: 'node-ip',
      moves: { moveMs: 2_000, filter: { order: 'after', skewMs: 300 } },
      confirmsEarly: true,
    },
    [
      ['no-receive', 'h1', 0, 11.569],
      ['partition', 'h3', 12.227, 2.362],
    ],
    1_154,
  ),
  'dead-host-returns-without-daemon': plan(
    { mode: 'anycast', datapath: 'tun', services: ['web', 'ftp'] },
    [
      ['reload', 'h1', 0, 0],
      ['no-transmit', 'h2', 5, 35.924],
      ['crash', 'h2', 40.93, 13.866],
    ],
    11_509,
  ),
  'stop-while-isolated': plan(
    {
      mode: 'floating-ip',
      nodes: 2,
      policy: 'above-average',
      services: ['web', 'voice', 'ftp', 'db'],
      database: 'active-passive',
      vips: 2,
      moves: { moveMs: 6_000, blackoutMs: 1_000 },
    },
    [
      ['stop', 'h1', 0, 1.341],
      ['isolation', 'h1', 1.68, 12.775],
      ['hung-server', 'h1', 19.455, 3.867],
    ],
    127,
  ),
  'udp-sessions-after-both-nodes-fail': plan(
    { ...BY_REQUESTS, nodes: 2, datapath: 'tun', services: ['web', 'voice', 'ftp'] },
    [
      ['hung-server', 'h2', 0, 3.374],
      ['client-loss', 'h1', 8.374, 1.2],
      ['power-loss', 'h1', 9.474, 0.503],
      ['crash', 'h2', 10.158, 0.844],
    ],
    107,
  ),
  'udp-backend-stalls-after-partition': plan(
    {
      mode: 'floating-ip',
      services: ['web', 'voice', 'ftp', 'db'],
      database: 'active-passive',
      moves: { moveMs: 2_000, filter: { order: 'after', skewMs: 300 } },
      confirmsEarly: true,
      hasLongLivedClients: false,
    },
    [
      ['partition', 'h2', 0, 26.263],
      ['stall', 'h1', 26.903, 32.162],
      ['stall', 'h3', 60.124, 7.208],
    ],
    861_729,
  ),
  'udp-sessions-while-old-owner-boots': plan(
    {
      mode: 'floating-ip',
      policy: 'above-average',
      services: ['web', 'voice'],
      delivery: 'node-ip',
      moves: { moveMs: 2_000, filter: { order: 'after', skewMs: 300 } },
      confirmsEarly: true,
      hasLongLivedClients: false,
    },
    [
      ['api-down', 'h2', 0, 10.589],
      ['one-way', 'h1 h3', 15.589, 27.819],
      ['power-loss', 'h1', 44.069, 10.914],
    ],
    865_379,
  ),
  'connection-after-unnoticed-reboot': plan(
    {
      mode: 'floating-ip',
      services: ['web', 'ftp'],
      delivery: 'node-ip',
      moves: { moveMs: 1_000 },
      confirmsEarly: true,
    },
    [
      ['stall', 'h2', 0, 24.072],
      ['crash', 'h1', 0.315, 9.05],
      ['power-loss', 'h3', 0.436, 0.722],
    ],
    2_515,
  ),
  'connection-after-reboot-without-gossip': plan(
    { policy: 'above-average', services: ['web', 'voice', 'ftp', 'db'] },
    [
      ['join', 'h3', 2.91, 0],
      ['power-loss', 'h1', 0, 4.379],
      ['gossip', 'h1', 0.532, 22.605],
    ],
    863_314,
  ),
  'primary-takes-vip-after-stall': plan(
    { ...BY_REQUESTS, nodes: 2, services: ['web', 'voice', 'ftp', 'db'], vips: 2 },
    [
      ['stall', 'h1', 0, 41.23],
      ['crash', 'h2', 41.401, 8.508],
      ['power-loss', 'h2', 41.614, 21.024],
    ],
    861_819,
  ),
  'primary-without-gossip': plan(
    { mode: 'anycast', layout: 'two-segments', services: ['web', 'db'] },
    [['gossip', 'h3', 0, 25.925]],
    753,
  ),
  'reused-port-of-returning-peer': plan(
    { datapath: 'tun', services: ['web', 'voice'], hooks: true, moves: { moveMs: 300 } },
    [
      ['power-loss', 'h1', 0, 2.626],
      ['isolation', 'h3', 3.173, 10.341],
    ],
    1_874,
  ),
  'reused-port-after-tun-restart': plan(
    { mode: 'anycast', nodes: 2, datapath: 'tun', policy: 'above-average' },
    [
      ['restart', 'h2', 0, 0],
      ['no-receive', 'h2', 0.297, 12.351],
      ['crash', 'h1', 12.782, 7.43],
    ],
    11_470,
  ),
  'new-node-leaves-floating-ip': plan(
    { mode: 'floating-ip', services: ['web', 'voice', 'db'], database: 'active-passive', moves: { moveMs: 1_000 } },
    [
      ['join', 'h3', 2.447, 0],
      ['no-transmit', 'h1', 0, 42.99],
      ['no-receive', 'h3', 1.067, 2.86],
      ['stall', 'h2', 4.556, 36.826],
    ],
    862_656,
  ),
  'sticky-clients-when-vip-rejoins-table': plan(
    { services: ['web', 'voice', 'ftp'], vips: 2, hooks: true, moves: { moveMs: 300 } },
    [['dead-server', 'h2', 0, 1.081]],
    902_529,
  ),
  'failback-after-reboot-in-partial-partition': plan(
    { nodes: 4, services: ['web', 'voice', 'db'], database: 'active-passive', hooks: true, moves: { moveMs: 300 } },
    [
      ['partial', 'h4 h1', 0, 36.927],
      ['client-loss', 'h1', 0.826, 1.2],
      ['power-loss', 'h1', 1.926, 1.324],
    ],
    902_770,
  ),
  'status-just-after-stall': plan(
    { ...BY_REQUESTS, mode: 'anycast', services: ['web', 'ftp', 'db'], hasLongLivedClients: false },
    [
      ['partial', 'h3 h2', 0, 31.562],
      ['power-loss', 'h1', 33.036, 5.101],
      ['stall', 'h3', 38.288, 23.691],
    ],
    903_152,
  ),
  'dead-server-with-blocked-gossip': plan(
    { datapath: 'tun', services: ['web', 'ftp'], hasLongLivedClients: false },
    [
      ['gossip', 'h1', 0, 24.91],
      ['dead-server', 'h1', 0.595, 36.208],
      ['stall', 'h1', 37.758, 10.315],
    ],
    862_949,
  ),
  'hung-server-with-blocked-gossip': plan(
    { ...BY_REQUESTS, mode: 'anycast', services: ['web', 'db'], database: 'active-passive' },
    [
      ['stall', 'h1', 0, 1.205],
      ['gossip', 'h1', 1.797, 33.486],
      ['hung-server', 'h1', 2.411, 24.377],
    ],
    862_375,
  ),
  'sticky-clients-reported-late': plan(
    {
      policy: 'above-average',
      load: 'cpu',
      layout: 'two-nics',
      services: ['web', 'voice', 'ftp', 'db'],
      database: 'active-passive',
    },
    [['stall', 'h2', 0, 4.342]],
    1_848,
  ),
  'drain-with-load-by-cpu': plan(
    { mode: 'node-ip', nodes: 2, policy: 'above-average', load: 'cpu', services: ['web', 'voice'], dns: true },
    [['drain', 'h2', 0, 37.577]],
    31_996,
  ),
  'udp-sessions-follow-vip': plan(
    { layout: 'two-nics', services: ['web', 'voice'] },
    [['power-loss', 'h1', 0, 9.089]],
    32_840,
  ),

  // Written for seeded bugs
  'lookup-at-suspect-peer': plan({ mode: 'anycast' }, [
    ['no-transmit', 'h3', 0, 1.5],
    ['drain', 'h1', 0.9, 5],
  ]),
  'flow-misses-after-owner-crash': plan({ nodes: 2 }, [['crash', 'h1', 0, 30]]),
  'several-candidates-for-vip': plan(
    { nodes: 5, hooks: true, moves: { moveMs: 300 }, lanMs: 90, hasLongLivedClients: false },
    [['power-loss', 'h1', 0, 8]],
  ),
  'server-hangs-beside-drained-node': plan({ nodes: 2 }, [
    ['drain', 'h2', 0, 25],
    ['hung-server', 'h1', 1, 24],
  ]),
  'vip-owner-dies-in-even-split': plan({ nodes: 4, hooks: true, moves: { moveMs: 300 } }, [
    ['split', 'h1 h2', 0, 16],
    ['power-loss', 'h1', 7, 9],
  ]),
  // With one preset, a stall that loses the VIP also counts as an isolation, which pauses the claim too.
  'vip-owner-resumes-in-partition': plan(
    {
      datapath: 'tun',
      overrides: { h1: { gossip: { preset: 'wan', mdns: false, seeds: ['10.1.0.2:7600', '10.1.0.3:7600'] } } },
    },
    [
      ['partition', 'h1', 0, 20],
      ['stall', 'h1', 0, 4.4],
    ],
  ),
  // The new daemon has met h2, but cannot pull its flows.
  'gossip-blocked-before-flow-sync': plan({}, [
    ['restart', 'h1', 0, 0],
    ['gossip', 'h2', 2.15, 45],
  ]),
  // Slow start also gives an unreachable node no share.
  'broken-path-without-slow-start': plan({ overrides: { h1: { policy: { name: 'ring', slowStartMs: 0 } } } }, [
    ['partial', 'h1 h2', 0, 15],
  ]),
  // h3 returns with the record in which h2 left, and can learn of h2's return only from h1.
  'record-from-before-restart': plan({}, [
    ['stop', 'h2', 0, 4],
    ['partition', 'h3', 3, 20],
    ['partial', 'h3 h2', 3, 26],
  ]),
  // h1 hears of h2's claim through h3 while it considers h2 dead. No probe can show that h2 serves.
  'claim-arrives-before-refutation': plan(
    { mode: 'floating-ip', hasHairpin: false },
    [
      ['partition', 'h1', 0, 12],
      ['gossip', 'h2', 11.9, 1.1],
    ],
    2,
  ),
  // In these two, the restart only prolongs the steady state before it.
  'sticky-clients-follow-capacity': plan(
    {
      nodes: 2,
      services: ['ftp'],
      hasLongLivedClients: false,
      overrides: { h1: { capacity: 30 }, h2: { capacity: 1_000 } },
    },
    [
      ['reload', 'h2', 0, 0],
      ['restart', 'h2', 45, 0],
    ],
  ),
  'busy-entry-node': plan({ nodes: 5, policy: 'above-average', hasLongLivedClients: false, webFactor: 8 }, [
    ['restart', 'h2', 30, 0],
  ]),
}
