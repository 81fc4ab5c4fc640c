/** Size limits for a `Map`, which iterates in insertion order. */

/** Stores an entry as the newest one. Beyond `sizeMax`, the entry that was stored longest ago is evicted. */
export function setNewest<Key, Value>(map: Map<Key, Value>, key: Key, value: Value, sizeMax: number): void {
  map.delete(key)
  map.set(key, value)
  if (map.size > sizeMax) map.delete(map.keys().next().value!)
}
