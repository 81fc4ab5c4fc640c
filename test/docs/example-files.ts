/** Reads the files in examples/, and renders the Ansible template. */
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { parse } from 'yaml'

const EXAMPLES = join(import.meta.dirname, '../../examples')
export const textOf = (name: string): string => readFileSync(join(EXAMPLES, name), 'utf8')

interface Inventory {
  dpr: { hosts: Record<string, { ansible_host: string; published?: string[] }> }
}
export const { hosts } = (parse(textOf('ansible/hosts.yaml')) as Inventory).dpr
export const nodeIpHosts = (parse(textOf('ansible/hosts-node-ip.yaml')) as Inventory).dpr.hosts
export const seeds = Object.values(hosts).map((host) => `${host.ansible_host}:7600`)

/**
 * Renders the Ansible template. Supports only plain variables, the conditions and an empty list of additional keys.
 */
export function configOf(name: string, allow?: string[], inventory = hosts): string {
  const { ansible_host: node_address, published } = inventory[name]!
  const values: Record<string, unknown> = {
    ansible_managed: '',
    inventory_hostname: name,
    node_address,
    published,
    seeds,
    allow,
    operator_keys: [`ed25519:${'A'.repeat(43)}`],
  }
  const text = textOf('ansible/config.yaml.j2')
    .replaceAll(/\{% if operator_keys is defined %\}\n([^%]*)\{% endif %\}\n/gu, '$1')
    .replace(/\{% if allow is defined %\}\n([^%]*)\{% endif %\}\n/u, allow === undefined ? '' : '$1')
    .replace(/\{% if published is defined %\}\n([^%]*)\{% else %\}\n([^%]*)\{% endif %\}\n/u, published ? '$1' : '$2')
    .replace(/\{\{ other_keys\.files .*? \}\}/u, '[]')
  return text.replaceAll(/\{\{ (\w+)( \| to_json)? \}\}/gu, (_, variable: string, json) => {
    const value = values[variable]
    return json === undefined ? String(value) : JSON.stringify(value)
  })
}
