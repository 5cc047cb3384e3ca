// BullMQ: 16 workers, and each job adds the next. For each line of input, prints the numbers of jobs and errors.
//     bullmq_chain.js PORT [PREFIX [FIRST_JOBS]]
const readline = require('node:readline')
const { Queue, Worker } = require('bullmq')

const WORKERS = 16
const connection = { host: '127.0.0.1', port: Number(process.argv[2]) }
const prefix = process.argv[3] ?? 'bull'
let [jobs, errors] = [0, 0]

/** @param {Error} error */
function count(error) {
  if (errors++ === 0) console.error(String(error))
}

async function main() {
  const queue = new Queue('jobs', { connection, prefix }).on('error', count)
  const add = async () => void (await queue.add('job', {}, { removeOnComplete: true }))
  await Promise.all(Array.from({ length: Number(process.argv[4] ?? WORKERS) }, add))
  const worker = new Worker('jobs', add, { connection, prefix, concurrency: WORKERS })
  worker.on('completed', () => jobs++).on('failed', (_job, error) => count(error)).on('error', count)
  await worker.waitUntilReady()
  for await (const _line of readline.createInterface({ input: process.stdin })) console.log(`${jobs} ${errors}`)
  process.exit(0)
}

main()
