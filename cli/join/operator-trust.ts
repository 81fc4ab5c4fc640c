/** Gives a configuration that `dpr init` has written the operator keys of the cluster that its host joins. */
import { readFileSync, realpathSync, statSync } from 'node:fs'
import { isMap, isNode, parseDocument } from 'yaml'
import { z } from 'zod'
import type { ConfigFile } from '../../node/base/config/keys.ts'
import { operatorKey } from '../../node/base/config/values.ts'
import { decodeText } from '../../node/base/text.ts'
import { readClusterFacts } from '../../node/features/configuration/cluster-file.ts'
import { writeFileAtomic } from '../../node/host/files/atomic-file.ts'
import { linuxFiles } from '../../node/host/linux/files.ts'

/** Whether the first start may be refused unless the issuer supplies its operator keys. */
export function mayLackOperatorKeys({ operatorKeys = [], stateDirectory }: ConfigFile): boolean {
  return operatorKeys.length === 0 && !readClusterFacts(linuxFiles, stateDirectory).hasServed
}

/**
 * Sets `operatorKeys` in the file, unless the node has served and trusts one of the keys: its list is then a choice.
 * @returns the new configuration, or undefined if nothing has changed
 * @throws NodeError E_FILE_UNWRITABLE
 */
export function trustOperatorKeys(file: string, config: ConfigFile, offered: unknown): ConfigFile | undefined {
  const operatorKeys = z.array(operatorKey).safeParse(offered).data ?? []
  const missing = operatorKeys.filter((key) => !config.operatorKeys?.includes(key))
  if (missing.length === 0) return undefined
  if (missing.length < operatorKeys.length && readClusterFacts(linuxFiles, config.stateDirectory).hasServed)
    return undefined
  const path = realpathSync(file)
  const text = withOperatorKeys(decodeText(readFileSync(path)), operatorKeys)
  writeFileAtomic(path, text, { mode: statSync(path).mode & 0o777 })
  return { ...config, operatorKeys }
}

/** Edits the text, because printing the parsed file would move its comments. */
function withOperatorKeys(text: string, keys: readonly string[]): string {
  const yaml = parseDocument(text)
  const [root, old] = [yaml.contents, yaml.get('operatorKeys', true)]
  const list = JSON.stringify(keys)
  if (isNode(old) && old.range) {
    const end = text.slice(0, old.range[1]).trimEnd().length
    // The items of a block list may begin in the first column, but a flow list may not.
    return `${text.slice(0, old.range[0]).replace(/\n$/u, '\n ')}${list}${text.slice(end)}`
  }
  const start = root!.range[0]
  if (isMap(root) && root.flow) return `${text.slice(0, start + 1)}"operatorKeys": ${list},${text.slice(start + 1)}`
  const placeholder = /^# operatorKeys: .*$/mu
  if (placeholder.test(text)) return text.replace(placeholder, `operatorKeys: ${list}`)
  const lineStart = text.lastIndexOf('\n', start) + 1
  return `${text.slice(0, start)}operatorKeys: ${list}\n${text.slice(lineStart)}`
}
