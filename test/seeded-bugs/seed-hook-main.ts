/** With `node --import`, seeds the bug named by `SEEDED_BUG` into its module as that is loaded. No file changes. */
import { registerHooks } from 'node:module'
import { ALL_BUGS, withBug } from './bugs.ts'

const bug = ALL_BUGS.find(({ name }) => name === process.env['SEEDED_BUG'])!
const wanted = new URL(`../../${bug.file}`, import.meta.url).href

registerHooks({
  load(url, context, next) {
    const loaded = next(url, context)
    return url === wanted
      ? { ...loaded, source: withBug(Buffer.from(loaded.source as Buffer).toString(), bug) }
      : loaded
  },
})
