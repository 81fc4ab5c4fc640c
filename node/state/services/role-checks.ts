/** Finds the services whose health check tests a server's role, and so fails on some nodes of a correct cluster. Pure. */
import type { Service } from './service.ts'
import type { ServiceTable } from './table.ts'

/** Whether two services lead to the same server, as the services for a database's primary and its replicas do. */
export function sharesServer(a: Service, b: Service): boolean {
  return a.protocol === b.protocol && (a.targetPort ?? a.port) === (b.targetPort ?? b.port)
}

/** Whether the service is single-primary, or shares its server with such a service. */
export function checksRole(table: ServiceTable, name: string): boolean {
  const service = table.hasGates ? table.all[table.placeOf(name)] : undefined
  return service !== undefined && table.all.some((one) => one.mode === 'single-primary' && sharesServer(one, service))
}
