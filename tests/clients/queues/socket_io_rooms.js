// Socket.IO with both Redis adapters: a server at each address, and a broadcast that reaches the clients of all.
//     socket_io_rooms.js MESSAGES HOST:PORT...
const assert = require('node:assert')
const { once } = require('node:events')
const { createServer } = require('node:http')
const Redis = require('ioredis')
const { Server } = require('socket.io')
const { io } = require('socket.io-client')

const [count, ...addrs] = process.argv.slice(2)
const adapters = [
  (addr) => require('@socket.io/redis-adapter').createAdapter(new Redis(addr), new Redis(addr)),
  // Both run at once, and would otherwise share their channels.
  (addr) => require('@socket.io/redis-streams-adapter').createAdapter(new Redis(addr), { channelPrefix: 'streams' }),
]

async function until(holds) {
  while (!(await holds())) await new Promise((resolve) => setTimeout(resolve, 20))
}

async function start(adapter, addr) {
  const http = createServer().listen(0, '127.0.0.1')
  await once(http, 'listening')
  const server = new Server(http, { adapter: adapter(addr) })
  const client = io(`http://127.0.0.1:${http.address().port}`, { transports: ['websocket'] })
  const received = []
  client.on('news', (number) => received.push(number))
  await once(client, 'connect')
  return { server, received }
}

async function main() {
  for (const adapter of adapters) {
    const sides = await Promise.all([0, 1, 2].map((index) => start(adapter, addrs[index % addrs.length])))
    const { server } = sides[0]
    await until(async () => (await server.of('/').adapter.serverCount()) === sides.length)
    await until(async () => (await server.fetchSockets().catch(() => [])).length === sides.length)
    const numbers = Array.from({ length: Number(count) }, (_, number) => number)
    numbers.forEach((number) => server.emit('news', number))
    await until(() => sides.every((side) => side.received.length >= numbers.length))
    sides.forEach((side) => assert.deepEqual(side.received, numbers))
  }
  console.log('ok')
  process.exit(0)
}

main().catch((error) => {
  console.error(error)
  process.exit(1)
})
