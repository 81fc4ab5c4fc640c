/**
 * Registry of all `dpr` commands. Modules are imported on demand, so a command that only queries the daemon loads
 * neither libp2p nor the datapath.
 */
import type { Command } from '@oclif/core'

/** Command modules by id. An id is the command's words joined with colons. */
export const COMMANDS: Readonly<Record<string, () => Promise<{ default: Command.Class }>>> = {
  init: () => import('./commands/init.ts'),
  token: () => import('./commands/token.ts'),
  join: () => import('./commands/join.ts'),
  'config:check': () => import('./commands/config/check.ts'),
  'config:keygen': () => import('./commands/config/keygen.ts'),
  doctor: () => import('./commands/doctor.ts'),
  'node:start': () => import('./commands/node/start.ts'),
  'node:drain': () => import('./commands/node/drain.ts'),
  'node:undrain': () => import('./commands/node/undrain.ts'),
  'node:deploy': () => import('./commands/node/deploy.ts'),
  'node:weight': () => import('./commands/node/weight.ts'),
  'node:stop': () => import('./commands/node/stop.ts'),
  'node:remove': () => import('./commands/node/remove.ts'),
  'node:reload': () => import('./commands/node/reload.ts'),
  'node:rotate-key': () => import('./commands/node/rotate-key.ts'),
  'node:open': () => import('./commands/node/open.ts'),
  'node:boot': () => import('./commands/node/boot.ts'),
  'health:accept': () => import('./commands/health/accept.ts'),
  peers: () => import('./commands/peers.ts'),
  'peers:forget': () => import('./commands/peers/forget.ts'),
  services: () => import('./commands/services.ts'),
  status: () => import('./commands/status.ts'),
  top: () => import('./commands/top.ts'),
  flows: () => import('./commands/flows.ts'),
  trace: () => import('./commands/trace.ts'),
  events: () => import('./commands/events.ts'),
  console: () => import('./commands/console.ts'),
  'policy:show': () => import('./commands/policy/show.ts'),
  'policy:set': () => import('./commands/policy/set.ts'),
  'policy:reset': () => import('./commands/policy/reset.ts'),
  ban: () => import('./commands/ban.ts'),
  unban: () => import('./commands/unban.ts'),
  bans: () => import('./commands/bans.ts'),
  simulate: () => import('./commands/simulate.ts'),
  bench: () => import('./commands/bench.ts'),
  'bench:paper': () => import('./commands/bench/paper.ts'),
  'bench:peers': () => import('./commands/bench/peers.ts'),
  'bench:balance': () => import('./commands/bench/balance.ts'),
  'lab:up': () => import('./commands/lab/up.ts'),
  'lab:down': () => import('./commands/lab/down.ts'),
  'lab:status': () => import('./commands/lab/status.ts'),
  'lab:exec': () => import('./commands/lab/exec.ts'),
  'lab:demo': () => import('./commands/lab/demo.ts'),
}

export const TOPICS = {
  config: { description: 'Validate the configuration file.' },
  node: { description: 'Start, drain, deploy, reload, stop and remove this node.' },
  health: { description: 'Accept a changed response of a health check.' },
  policy: { description: 'Show or change the balancing policy of the running cluster.' },
  bench: { description: 'Run benchmarks and write reports with charts.' },
  lab: { description: 'Run a test cluster in network namespaces on this machine.' },
}
