/** Test options for a table in which only some rows take long. Only `npm run test:all` runs those rows. */
export function longIf(isLong: boolean): { tags: string[] } {
  return { tags: isLong ? ['long'] : [] }
}
