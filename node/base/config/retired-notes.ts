/** Tells the operator which keys of a file are retired, and which of their values have lost their effect. Pure. */
import { z } from 'zod'
import { keyText, shown } from './findings.ts'
import { migrateConfig, type RetiredValue } from './migration.ts'
import { readTyped } from './spellings.ts'
import { valueAt } from './tree.ts'
import { parseYaml } from './yaml-file.ts'

const LOAD_SOURCE = ['load', 'source']
const KEEPS_FLOWS =
  'load.source is flows, because load.fullAt or policy.minLoad is set; delete them to balance by requests'

/** Returns one note for each retired key and value, however many services have it. */
export function retiredKeyNotes(text: string, name: string): string[] {
  const file = parseYaml(text, name)
  if ('problems' in file) return []
  const migrated = migrateConfig(file.value)
  const groups = Map.groupBy(migrated.retired, (one) => `${one.key} ${isInForce(one)}`)
  const notes = [...groups.values()].map(([first, ...others]) => {
    const { path, value, now } = first!
    const where = `${file.place.whereKey(path)}: ${keyText(path)}`
    const more = others.length === 0 ? '' : ` (and ${others.length} more like it)`
    return isInForce(first!)
      ? `${where}${more} is retired and can be deleted`
      : `${where} is ${shown(value).replace(/^"([\w.-]+)"$/u, '$1')}${more}, which no longer has any effect: ${now}. The key can be deleted`
  })
  const keepsFlows = valueAt(migrated.value, LOAD_SOURCE) !== valueAt(file.value, LOAD_SOURCE)
  return keepsFlows ? [...notes, KEEPS_FLOWS] : notes
}

/** Reads the value as its key did, so that `yes` equals `true` and `.25` equals `0.25`. */
function isInForce({ key, value, inForce }: RetiredValue): boolean {
  const schema = typeof inForce === 'boolean' ? z.boolean() : typeof inForce === 'number' ? z.number() : z.string()
  return readTyped({ name: key, schema }, String(value)) === inForce
}
