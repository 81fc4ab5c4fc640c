/** `npm run build`: builds the npm distribution in `dist/`, with its dependencies alongside. */
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { bundle, PROJECT } from './bundle.ts'

const { dependencies } = JSON.parse(readFileSync(join(PROJECT, 'package.json'), 'utf8')) as {
  dependencies: Record<string, string>
}
await bundle(PROJECT, { beside: Object.keys(dependencies) })
