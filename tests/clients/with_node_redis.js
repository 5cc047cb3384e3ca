// A client of node-redis that finds its master by Sentinel, and writes the address of its node to `at:node-redis`.
//     with_node_redis.js NAME HOST:PORT...
// Ends when the key `done` exists. It repeats a command after a lost connection, and fails at an error reply.
const { setTimeout: sleep } = require('node:timers/promises')
const { createSentinel } = require('redis')

const [name, ...addrs] = process.argv.slice(2)
const sentinelRootNodes = addrs.map((addr) => ({ host: addr.split(':')[0], port: Number(addr.split(':')[1]) }))

async function main() {
  const db = createSentinel({ name, sentinelRootNodes, nodeClientOptions: { password: process.env.PASSWORD } })
  db.on('error', (error) => console.error(String(error)))
  await db.connect()
  while (!(await db.exists('done'))) {
    await db.set('at:node-redis', (await db.clientInfo()).laddr)
    await sleep(20)
  }
  process.exit(0)
}

main().catch((error) => {
  console.error(error)
  process.exit(1)
})
