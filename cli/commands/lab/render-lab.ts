/** Renders a lab's host table and suggested next commands. */
import type { LabHostJson, LabHostStatus, LabJson } from '../../../lab/lab.ts'
import { urlOf } from '../../../lab/spec.ts'
import { terminalWidth, textTable, type TextColumn } from '../../tables.ts'

const PLACE: readonly TextColumn[] = [
  { title: 'HOST' },
  { title: 'SEGMENT', leave: 3 },
  { title: 'ADDRESS', leave: 4 },
  { title: 'VIPS', least: 9 },
]
const PROCESSES: readonly TextColumn[] = [
  { title: 'DAEMON', leave: 2 },
  { title: 'SERVER', leave: 1 },
]

function place(host: LabHostJson): string[] {
  return [host.name, host.segment, host.address, [...host.published, ...host.published6].join(' ')]
}

/**
 * Renders the final output of `dpr lab up`.
 * @param dpr the command that the user types to run `dpr`
 */
export function renderLab(lab: LabJson, dpr: string): string {
  const rows = lab.hosts.map((host) => [...place(host), pid(host.daemonPid), pid(host.serverPid)])
  const name = lab.name === 'lab' ? '' : ` --name ${lab.name}`
  const [first] = lab.hosts
  const published = first?.published[0] ?? `[${first?.published6[0] ?? ''}]`
  const [anycast] = lab.anycast
  return [
    textTable([...PLACE, ...PROCESSES], rows, terminalWidth()),
    ...(anycast === undefined ? [] : [`anycast VIP on all hosts: ${lab.anycast.join(' and ')}`]),
    '',
    ...(anycast === undefined ? [] : [`${dpr} lab exec${name} client -- curl -s ${urlOf(anycast)}`]),
    `${dpr} lab exec${name} client -- curl -s http://${published}/`,
    `${dpr} lab exec${name} h1 -- dpr peers`,
    `${dpr} lab down${name}`,
  ].join('\n')
}

/** Renders the hosts for `dpr lab status`. */
export function renderLabStatus(hosts: readonly LabHostStatus[]): string {
  const columns: readonly TextColumn[] = [
    ...PLACE,
    { title: 'ANNOUNCES', least: 9 },
    ...PROCESSES,
    { title: 'NODES ALIVE', least: 6 },
    { title: 'LOAD' },
    { title: 'FLOWS' },
  ]
  const rows = hosts.map((host) => [
    ...place(host),
    host.announces.join(' ') || '-',
    pid(host.daemonPid),
    pid(host.serverPid),
    host.membersAlive === null ? '-' : `${host.membersAlive} of ${hosts.length}`,
    host.load?.toFixed(2) ?? '-',
    String(host.activeFlows ?? '-'),
  ])
  return textTable(columns, rows, terminalWidth())
}

function pid(value: number | null): string {
  return value === null ? 'gone' : String(value)
}
