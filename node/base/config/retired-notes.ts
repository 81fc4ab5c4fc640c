/** Tells the operator which keys of a file are retired, and which of their values have lost their effect. Pure. */
import { keyText, shown } from './findings.ts'
import { migrateConfig, type RetiredValue } from './migration.ts'
import { parseYaml } from './yaml-file.ts'

const BOOLEANS: Readonly<Record<string, string>> = { yes: 'true', on: 'true', no: 'false', off: 'false' }

/** Returns one note for each retired key and value, however many services have it. */
export function retiredKeyNotes(text: string, name: string): string[] {
  const file = parseYaml(text, name)
  if ('problems' in file) return []
  const groups = Map.groupBy(migrateConfig(file.value).retired, (one) => `${one.key} ${isInForce(one)}`)
  return [...groups.values()].map(([first, ...others]) => {
    const { path, value, now } = first!
    const where = `${file.place.whereKey(path)}: ${keyText(path)}`
    const more = others.length === 0 ? '' : ` (and ${others.length} more like it)`
    return isInForce(first!)
      ? `${where}${more} is retired and can be deleted`
      : `${where} is ${shown(value).replace(/^"([\w.-]+)"$/u, '$1')}${more}, which no longer has any effect: ${now}. The key can be deleted`
  })
}

function isInForce({ value, inForce }: RetiredValue): boolean {
  const word = String(value).trim().toLowerCase()
  return inForce !== undefined && (BOOLEANS[word] ?? word) === String(inForce)
}
