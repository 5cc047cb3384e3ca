// express-session with connect-redis, while the cluster loses a node.
//
//     express_sessions.js SECONDS HOST:PORT
const assert = require('node:assert')
const session = require('express-session')
// The package offers its name only to `import`, which ignores NODE_PATH.
const { RedisStore } = require(`${process.env.NODE_PATH}/connect-redis/dist/connect-redis.js`)
const { createClient } = require('redis')
const { repeat } = require('./rounds')

async function main(seconds, addr) {
  const client = await createClient({ url: `redis://${addr}` }).connect()
  const store = new RedisStore({ client, prefix: 'sessions:' })
  assert(store instanceof session.Store)
  const call = (name, ...args) =>
    new Promise((done, fail) => store[name](...args, (error, value) => (error ? fail(error) : done(value))))
  await repeat(seconds, async (round) => {
    const id = `id-${round}`
    await call('set', id, { user: round, cookie: {} })
    assert.equal((await call('get', id)).user, round)
    await call('touch', id, { user: round, cookie: {} })
    if (round % 100 === 0) assert((await call('all')).some((found) => found.user === round))
    await call('destroy', id)
    assert(!(await call('get', id)))
  })
  await client.close()
}

main(Number(process.argv[2]), process.argv[3]).catch((error) => {
  console.error(error)
  process.exit(1)
})
