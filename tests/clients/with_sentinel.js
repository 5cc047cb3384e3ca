// A client of ioredis that finds its master by Sentinel, and writes the address of its node to `at:ioredis`.
//     with_sentinel.js NAME DATABASE HOST:PORT...
// Ends when the key `done` exists. It repeats a command after a lost connection, and fails at an error reply.
const { setTimeout: sleep } = require('node:timers/promises')
const Redis = require('ioredis')

const [name, database, ...addrs] = process.argv.slice(2)

async function main() {
  const db = new Redis({
    sentinels: addrs.map((addr) => ({ host: addr.split(':')[0], port: Number(addr.split(':')[1]) })),
    name,
    db: Number(database),
    failoverDetector: true,
    sentinelCommandTimeout: 1000,
    socketTimeout: 3000,
    maxRetriesPerRequest: null,
  })
  db.on('error', (error) => console.error(String(error)))
  while (!(await db.exists('done'))) {
    await db.set('at:ioredis', (await db.client('INFO')).match(/laddr=(\S+)/)[1])
    await sleep(20)
  }
  process.exit(0)
}

main().catch((error) => {
  console.error(error)
  process.exit(1)
})
