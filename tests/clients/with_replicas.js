// Clients of ioredis and node-redis write to the master that Sentinel names, and read from its replicas.
//     with_replicas.js HOST:PORT...
const assert = require('node:assert')
const Redis = require('ioredis')
const { createSentinel } = require('redis')

const name = 'mymaster'
const sentinels = process.argv.slice(2).map((addr) => ({ host: addr.split(':')[0], port: Number(addr.split(':')[1]) }))

async function main() {
  const replica = new Redis({ sentinels, name, role: 'slave' })
  await replica.ping()
  const master = new Redis({ sentinels, name })
  await master.set('k', 'first')
  assert.equal(await replica.get('k'), 'first')
  assert.notEqual(replica.stream.remotePort, master.stream.remotePort)

  const pool = await createSentinel({ name, sentinelRootNodes: sentinels, replicaPoolSize: 1 }).connect()
  await pool.set('k', 'second')
  assert.equal(await pool.get('k'), 'second')
  process.exit(0)
}

main().catch((error) => {
  console.error(error)
  process.exit(1)
})
