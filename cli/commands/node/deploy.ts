/** `dpr node deploy`: runs a command while this node is drained, on one node of the cluster at a time. */
import { randomUUID } from 'node:crypto'
import { Command, Flags } from '@oclif/core'
import { NodeError } from '../../../node/base/errors.ts'
import type { LastDeployJson } from '../../../node/base/schema/deploy-api.ts'
import { escapeInvisible } from '../../../node/base/text.ts'
import { DeployPidFile } from '../../../node/host/process/deploy-pid-file.ts'
import { jsonText } from '../../output.ts'
import { milliseconds, timeLimit } from '../../quantities.ts'
import { socketFlags } from '../../socket-flags.ts'
import { controlGet } from '../../../node/interfaces/api/control-client.ts'
import { DeployClient, daemonAt } from '../../../node/interfaces/api/deploy-client.ts'
import { DeployCommand } from './deploy-command.ts'

export default class NodeDeploy extends Command {
  static override summary = 'Drain this node, run a command, and undrain the node when it is healthy.'
  static override description =
    'Nodes take turns, so you can start the command on all nodes at once. It waits for the turn, drains the node, ' +
    "waits for the local servers' connections, runs COMMAND without a shell, waits until the services are " +
    'as healthy as before, and undrains the node. If COMMAND fails (exit code 100) or a service stays unhealthy (101), the ' +
    'node stays drained and blocks deploys on all other nodes (102) until it is undrained or deployed successfully.'
  static override usage = 'node deploy [FLAGS] -- COMMAND…'
  static override examples = [
    '<%= config.bin %> node deploy -- systemctl restart nginx',
    '<%= config.bin %> node deploy --service tcp/25 -- systemctl restart postfix',
    "<%= config.bin %> node deploy --timeout 30s -- sh -c 'docker compose pull && docker compose up --wait'",
  ]
  static override strict = false
  static override flags = {
    timeout: Flags.string({
      summary:
        'how long to wait for local connections before running the command anyway, or none; by default the deploy is canceled after 5min',
      helpValue: 'TIME',
    }),
    'health-timeout': Flags.string({
      summary: 'how long to wait for healthy services after the command',
      helpValue: 'TIME',
      default: '2min',
    }),
    service: Flags.string({
      summary: 'drain and wait for only this service, while the node keeps serving the others; can be repeated',
      helpValue: 'NAME',
      multiple: true,
      multipleNonGreedy: true,
    }),
    force: Flags.boolean({ summary: 'deploy even if this is the last healthy node of a service' }),
    ...socketFlags,
    json: Flags.boolean({ summary: "print the result as JSON, and the command's output on standard error" }),
  }

  override async run(): Promise<void> {
    // Parse only the words before `--`, so that the command's own flags stay untouched.
    const end = this.argv.includes('--') ? this.argv.indexOf('--') : this.argv.length
    const [file, ...args] = this.argv.slice(end + 1)
    const misplaced = new NodeError('E_USAGE', 'the command must follow --', {
      remedy: 'use dpr node deploy [FLAGS] -- COMMAND, as in dpr node deploy -- systemctl restart nginx',
    })
    if (file === undefined) throw misplaced
    const { flags, argv } = await this.parse(NodeDeploy, this.argv.slice(0, end))
    if (argv.length > 0) throw misplaced
    const drainMs = flags.timeout === undefined ? undefined : timeLimit('timeout', flags.timeout)
    const healthMs = milliseconds('health-timeout', flags['health-timeout'])
    const pidFile = new DeployPidFile(flags.socket)
    const command = new DeployCommand(file, args, flags.json, pidFile)
    pidFile.refuseIfRunning()
    const client = new DeployClient({
      id: randomUUID(),
      ...daemonAt(flags.socket),
      command,
      force: flags.force,
      services: flags.service,
      drainMs,
      healthMs,
      // Standard output belongs to the command.
      say: flags.json ? () => undefined : (text) => console.error(`dpr: ${escapeInvisible(text)}`),
    })
    const stopCatching = command.catchSignals()
    try {
      // The first step of the deploy reports an unreachable daemon.
      const last = await controlGet<LastDeployJson>(flags.socket, '/v1/deploy').catch(() => undefined)
      if (last?.localScope !== undefined)
        await command
          .keepLocal(last.localScope)
          .catch((error: Error) => this.warn(`a peer may answer the command's connections to a VIP: ${error.message}`))
      await client.run()
    } finally {
      await command.close()
      stopCatching()
      if (flags.json && client.result !== undefined) this.log(jsonText(client.result))
    }
  }
}
