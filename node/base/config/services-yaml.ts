/** Writes services in the form that services-file.ts reads. Pure. */
import { escapeInvisible } from '../text.ts'
import { numberText } from './numbers.ts'
import { isMapping } from './spellings.ts'

const LINE_CHARACTERS_MAX = 120

/** Writes canonical services as YAML without control characters. `parseServicesFile` reads back the same value. */
export function renderServices(services: readonly unknown[]): string {
  const entries = services.map((service) => {
    const lines = isMapping(service) ? Object.entries(service).flatMap(keyLines) : [inlineYaml(service)]
    return `  - ${lines.join('\n    ')}\n`
  })
  return `services:\n${entries.join('')}`
}

function keyLines([key, value]: [string, unknown]): string[] {
  const line = `${inlineYaml(key)}: ${inlineYaml(value)}`
  const isLong = ['vips', 'allow', 'deny'].includes(key) && line.length > LINE_CHARACTERS_MAX
  return isLong && Array.isArray(value) ? [`${key}:`, ...value.map((item) => `  - ${inlineYaml(item)}`)] : [line]
}

/** Words, paths, IPv4 addresses and port ranges that are text without quotes, also in YAML 1.1. */
const PLAIN = /^(?!(?:true|false|null|yes|no|on|off|y|n)$)(?:[a-z/][\w./=@-]*|(?:\d+\.){3}[\d/]+|\d+-\d+)$/iu

export function inlineYaml(value: unknown): string {
  if (Array.isArray(value)) return `[${value.map(inlineYaml).join(', ')}]`
  if (isMapping(value)) {
    const pairs = Object.entries(value).map((pair) => pair.map(inlineYaml).join(': '))
    return `{ ${pairs.join(', ')} }`
  }
  if (typeof value === 'number') return numberText(value)
  return typeof value === 'string' && PLAIN.test(value) ? value : escapeInvisible(JSON.stringify(value))
}
