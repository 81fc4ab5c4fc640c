/** The demo's cluster in network namespaces, with real servers and load generators. */
import { raisePriority } from '../../node/host/process/priority.ts'
import { LabError } from '../errors.ts'
import { onEveryHost, reconfigure } from '../overrides.ts'
import type { Lab } from '../lab.ts'
import { measurePoisson, startLoad, SteadyClient } from '../load/clients.ts'
import { CLIENT_ADDRESS, hasIpv6, serviceAddressesOf, urlOf } from '../spec.ts'
import { labProcesses, leftovers } from '../teardown.ts'
import { labUp } from '../up.ts'
import type { ClusterOptions, DemoCluster } from './cluster.ts'
import { type DemoOutput, say } from './output.ts'
import { type DemoFacts, flowsReport } from './report.ts'
import { CAPACITY, DemoScript, WITHOUT_DPR } from './script.ts'

/** Time for the requests in progress when the demo is interrupted. */
const INTERRUPTED_STOP_MS = 200

interface RealOptions extends ClusterOptions, DemoOutput {
  readonly name: string
}

/** Builds a lab, runs the script, and removes the lab, whatever happens. */
export async function runReal(options: RealOptions): Promise<DemoFacts> {
  // The servers and clients inherit the daemons' priority. On a busy machine, they would otherwise starve and time out.
  raisePriority()
  const shape = { segments: 2, hostsPerSegment: 2 }
  const lab = await labUp({
    name: options.name,
    ...shape,
    capacity: CAPACITY,
    overrides: onEveryHost(shape, WITHOUT_DPR),
    datapath: options.datapath,
    family: hasIpv6() ? 'both' : '4',
    network: options.isRented ? 'provider' : 'own',
    signal: options.signal,
    progress: (line) => say(options, `  ${line}`),
  })
  try {
    return await new DemoScript(clusterOf(lab, options), options).run()
  } catch (cause) {
    if (!options.signal.aborted) throw cause
    throw new LabError('E_LAB_INTERRUPTED', 'interrupted', 'the lab was removed', cause)
  } finally {
    await removeAndVerify(lab, options)
  }
}

function clusterOf(lab: Lab, { isRented, signal }: RealOptions): DemoCluster {
  return {
    isSimulated: false,
    isRented,
    clientAddress: CLIENT_ADDRESS,
    hosts: lab.hosts.map((host) => ({ ...host, serves: serviceAddressesOf(host) })),
    reconfigure: (changed) => reconfigure(lab, changed),
    measure: (plan) => measurePoisson(lab, plan, signal),
    startTraffic({ addresses, rate, holdMs, timeoutMs, connections, openPerSecond }, onLine) {
      const args = `open --rate ${rate} --hold-ms ${holdMs} --duration-s 600 --timeout-ms ${timeoutMs}`.split(' ')
      const requests = startLoad(lab, [...args, ...addresses.flatMap((address) => ['--url', urlOf(address)])], onLine)
      const longLived = new SteadyClient(lab, addresses, { counts: { echo: connections }, openPerSecond, timeoutMs }, 1)
      return {
        done: Promise.all([requests.done, longLived.done]),
        flows: () => flowsReport(longLived),
        async stop() {
          await Promise.all([requests.stop(signal.aborted ? INTERRUPTED_STOP_MS : 2 * timeoutMs), longLived.kill()])
        },
      }
    },
    peers: (host) => lab.peers(host),
    status: (host) => lab.status(host),
    disconnect: (host) => lab.killHost(host),
    responds: async (address, timeoutMs) => (await lab.waitAnswers([address], timeoutMs, signal)) === undefined,
  }
}

/** Removes the lab. `down` checks as well; the demo looks again by itself, since a newcomer's machine is at stake. */
async function removeAndVerify(lab: Lab, output: DemoOutput): Promise<void> {
  const processes = labProcesses(lab.name)
  await lab.down()
  const left = leftovers(lab.name, processes)
  if (left.length > 0) {
    throw new LabError(
      'E_LAB_LEFTOVERS',
      `the demo could not remove ${left.join(', ')}`,
      `run \`dpr lab down --name ${lab.name}\``,
    )
  }
  say(output, '  cleaned up: all namespaces, processes and files of the lab were removed')
}
