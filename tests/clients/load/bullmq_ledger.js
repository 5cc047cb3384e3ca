// BullMQ with producers and workers on each node. For each line of input, prints the numbers of jobs and errors.
// At the end of the input, exits with 0 once each acknowledged job has run and is stored as completed.
//     bullmq_ledger.js PORT...
const readline = require('node:readline')
const { setTimeout: sleep } = require('node:timers/promises')
const { Queue, Worker } = require('bullmq')

const PRODUCERS = 2
const BACKLOG_MAX = 200
const DRAIN_MS_MAX = 60_000
// A worker that loses its node leaves stalled jobs, which BullMQ by default retries only after a minute, and once.
const WORKER = { concurrency: 8, lockDuration: 5000, stalledInterval: 2000, maxStalledCount: 100 }

const acknowledged = []
const runs = new Map()
const errors = new Map()
let [next, completed, ended] = [0, 0, false]

/** @type {<Key>(counts: Map<Key, number>, key: Key) => void} */
const count = (counts, key) => void counts.set(key, (counts.get(key) ?? 0) + 1)
/** @param {Error} error */
const countError = (error) => count(errors, error.message.replace(/\d+/g, 'N'))

/** @param {Queue} queue */
async function produce(queue) {
  for (; !ended; await sleep(10)) {
    if (acknowledged.length - runs.size > BACKLOG_MAX) continue
    const number = next++
    await queue.add('job', { number }).then(() => acknowledged.push(number), countError)
  }
}

/** @param {Queue} queue @returns {Promise<number[]>} the acknowledged jobs that are not done */
async function drain(queue) {
  const end = Date.now() + DRAIN_MS_MAX
  while (Date.now() < end && (await queue.getJobCountByTypes('waiting', 'active')) > 0) await sleep(200)
  const stored = new Set((await queue.getCompleted()).map((job) => job?.returnvalue))
  return acknowledged.filter((number) => !runs.has(number) || !stored.has(number))
}

async function main() {
  const work = async (job) => {
    count(runs, job.data.number)
    return job.data.number
  }
  const queues = process.argv.slice(2).map((port) => {
    const connection = { host: '127.0.0.1', port: Number(port), retryStrategy: () => 200 }
    // By default a worker gives up a completion after 20 attempts to connect, and marks that job as failed.
    const options = { connection: { ...connection, maxRetriesPerRequest: null }, ...WORKER }
    new Worker('jobs', work, options).on('completed', () => completed++).on('error', countError)
    return new Queue('jobs', { connection }).on('error', countError)
  })
  const producers = queues.flatMap((queue) => Array.from({ length: PRODUCERS }, () => produce(queue)))
  for await (const _line of readline.createInterface({ input: process.stdin })) {
    console.log(`${completed} ${[...errors.values()].reduce((sum, times) => sum + times, 0)}`)
  }
  ended = true
  setTimeout(() => process.exit(2), 2 * DRAIN_MS_MAX)
  await Promise.all(producers)
  const lost = await drain(queues[0])
  const twice = [...runs.values()].filter((times) => times > 1).length
  for (const [error, times] of errors) console.log(`${times} times: ${error}`)
  for (const job of await queues[0].getFailed(0, 19)) console.log(`${job.data.number} failed: ${job.failedReason}`)
  console.log(`${acknowledged.length} jobs were acknowledged, ${twice} ran twice, ${lost.length} are not done`)
  if (lost.length > 0) console.log(`the first of these: ${lost.slice(0, 20)}`)
  process.exit(lost.length === 0 && acknowledged.length > 0 ? 0 : 1)
}

main()
