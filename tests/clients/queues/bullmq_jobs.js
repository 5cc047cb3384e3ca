// BullMQ with its default names: every job is completed, also delayed ones, retries and flows.
//     bullmq_jobs.js JOBS HOST:PORT...
const assert = require('node:assert')
const { FlowProducer, Queue, QueueEvents, Worker } = require('bullmq')

const [count, ...addrs] = process.argv.slice(2)
const AT_A_TIME = 50

// With several addresses the client finds a node by SENTINEL, and so survives the death of its node.
function connection() {
  const sentinels = addrs.map((addr) => ({ host: addr.split(':')[0], port: Number(addr.split(':')[1]) }))
  const db = Number(process.env.DATABASE ?? 0)
  return sentinels.length === 1 ? { ...sentinels[0], db } : { sentinels, name: 'mymaster', db }
}

async function main() {
  const queue = new Queue('jobs', { connection: connection() })
  const events = new QueueEvents('jobs', { connection: connection() })
  const seen = new Map()
  const work = async (job) => {
    if (job.name === 'flaky' && job.attemptsMade === 0) throw new Error('once')
    seen.set(job.data.number, (seen.get(job.data.number) ?? 0) + 1)
    return job.data.number
  }
  const worker = new Worker('jobs', work, { connection: connection(), concurrency: AT_A_TIME })
  for (const emitter of [queue, events, worker]) emitter.on('error', (error) => console.error(String(error)))
  await Promise.all([events.waitUntilReady(), worker.waitUntilReady()])
  assert.equal((await queue.getWorkers()).length, 1)
  const delayed = await queue.add('later', { number: -1 }, { delay: 50 })
  const flaky = await queue.add('flaky', { number: -2 }, { attempts: 2 })
  const flows = new FlowProducer({ connection: connection() })
  const children = [{ name: 'child', queueName: 'jobs', data: { number: -4 } }]
  const flow = await flows.add({ name: 'parent', queueName: 'jobs', data: { number: -3 }, children })
  const results = await Promise.all([delayed, flaky, flow.job].map((job) => job.waitUntilFinished(events)))
  assert.deepEqual(results, [-1, -2, -3])
  await Promise.all([flows.close(), events.close()])

  const began = Date.now()
  let next = 0
  const produce = async () => {
    while (next < Number(count)) await queue.add('job', { number: next++ })
  }
  await Promise.all(Array.from({ length: AT_A_TIME }, produce))
  while (seen.size < Number(count) + 4) await new Promise((resolve) => setTimeout(resolve, 20))
  const twice = [...seen.values()].filter((times) => times > 1).length
  console.log(`${Math.round((1000 * count) / (Date.now() - began))} jobs a second; ${twice} twice`)
  await worker.close()
  await queue.obliterate({ force: true })
  await queue.close()
  console.log('ok')
}

main().catch((error) => {
  console.error(error)
  process.exit(1)
})
