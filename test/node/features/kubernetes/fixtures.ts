/** Test fixtures: reduced Kubernetes objects and a configuration, with overridable fields. */
import { parseConfig } from '../../../../node/base/config/config.ts'
import type { ConfigFile } from '../../../../node/base/config/keys.ts'
import type { Decision } from '../../../../node/features/kubernetes/decision.ts'
import type { KubeNode } from '../../../../node/features/kubernetes/nodes.ts'
import type { KubeObjects, KubeService, KubeSlice } from '../../../../node/features/kubernetes/objects.ts'
import type { PlanInputs } from '../../../../node/features/kubernetes/status-plan.ts'
import type { Steps } from '../../../../node/features/kubernetes/time-slices.ts'
import { memberOf } from '../../members.ts'

export const POOL = 'publishedRanges: [10.1.0.96/28, "2001:db8::/64"]'
export const NODE_IPS = 'publishedRanges: []\npublishNodeAddress: true'

/** @param section the keys of the `kubernetes` section, separated by commas */
export function configOf(mode = POOL, section = ''): ConfigFile & PlanInputs['config'] {
  const config = parseConfig(`name: n1\nnodeAddress: 10.1.0.1\n${mode}\nkubernetes: { ${section} }`, 'c.yaml', {})
  return { ...config, kubernetes: config.kubernetes! }
}

export interface ServiceFields extends Partial<Omit<KubeService, 'ports'>> {
  /** Port ids, each optionally followed by a space and the port's name. */
  ports?: string[]
  /** The addresses in a status that lists all ports. */
  at?: string[]
}

/** Services are equally old, so their names determine their precedence. */
export function serviceOf(name: string, { ports = ['tcp/80'], at = [], ...rest }: ServiceFields = {}): KubeService {
  const named = ports.map((text) => text.split(' ')).map(([id, portName = '']) => ({ id: id!, name: portName }))
  return {
    key: `shop/${name}`,
    uid: `uid-${name}`,
    resourceVersion: '1',
    createdAt: '2026-01-02T00:00:00Z',
    loadBalancerClass: 'dpr',
    ports: named,
    families: ['IPv4'],
    requiresDualStack: false,
    isLocal: false,
    hasAffinity: false,
    sourceRanges: [],
    requested: [],
    assigned: { addresses: at, ports: at.length > 0 ? named.map(({ id }) => id) : [] },
    ...rest,
  }
}

/** Returns Services named a, b, c and so on. */
export function servicesOf(...fields: ServiceFields[]): KubeService[] {
  return fields.map((one, at) => serviceOf(String.fromCharCode(97 + at), one))
}

export function sliceOf(service: string, ready: KubeSlice['ready'], rest: Partial<KubeSlice> = {}): KubeSlice {
  return { service: `shop/${service}`, family: 'IPv4', portNames: [''], ready, terminating: {}, ...rest }
}

/** Node nN has the IP 10.1.0.N. */
export function nodeOf(name: string, rest: Partial<KubeNode> = {}): KubeNode {
  const flags = { isReady: true, isCordoned: false, isExcluded: false }
  return { name, internalIps: [`10.1.0.${name.slice(1)}`], externalIps: [], kubeletPort: 10_250, ...flags, ...rest }
}

/** Returns the addresses and the Event reasons of each Service as one line, in order of name. */
export function outcomesOf(decisions: readonly Decision[]): string[] {
  return decisions
    .toSorted((a, b) => (a.service.key < b.service.key ? -1 : 1))
    .map(({ addresses, problems }) => [...addresses, ...problems.map(({ reason }) => reason)].join(' '))
}

/** Returns the Services as they are after the decisions have been written. */
export function written(decisions: readonly Decision[]): KubeService[] {
  return decisions.map(({ service, addresses, ports }) => ({
    ...service,
    assigned: { addresses, ports: addresses.length > 0 ? ports : [] },
  }))
}

/** Returns the ids of the TCP ports from 20000 upwards. */
export function manyPorts(count: number): string[] {
  return Array.from({ length: count }, (_, at) => `tcp/${20_000 + at}`)
}

/** Runs a computation without pauses. */
export function finish<Result>(steps: Steps<Result>): Result {
  for (;;) {
    const step = steps.next()
    if (step.done === true) return step.value
  }
}

/** By default there is one Service, and one node that uses no ports. */
export function planInputsOf(objects: Partial<KubeObjects>, config = configOf()): PlanInputs {
  return {
    config,
    objects: { services: servicesOf({}), slices: [], nodes: [nodeOf('n1')], ...objects },
    members: [memberOf('n1')],
    gateways: [],
    host: () => ({ isIpvs: false, isBehindNat: false }),
    reports: new Map([['n1', { ports: new Map(), isCurrent: true }]]),
    isEdited: () => false,
  }
}
