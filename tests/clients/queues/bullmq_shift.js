// One shift of a BullMQ application, which a test moves from server to server. Prints each job that it adds or does.
//     bullmq_shift.js HOST:PORT NAME    adds jobs faster than it does them, and shuts down in order at SIGTERM
//     bullmq_shift.js HOST:PORT         does all jobs that are left, and prints those that are stored as completed
const { setTimeout: sleep } = require('node:timers/promises')
const { Queue, Worker } = require('bullmq')

const BACKLOG_MIN = 30
const BACKLOG_MAX = 60
const WORKER = { concurrency: 4, lockDuration: 600_000, stalledInterval: 1000, maxStalledCount: 10 }

async function main() {
  const [address, name] = process.argv.slice(2)
  const [host, port] = address.split(':')
  const connection = { host, port: Number(port) }
  let [added, done, ended] = [0, 0, false]
  const work = async (job) => {
    // Each shift leaves jobs to the next one.
    while (name && !ended && added - done <= BACKLOG_MIN) await sleep(5)
    done++
    console.log(`done ${job.data.id}`)
    return job.data.id
  }
  const queue = new Queue('jobs', { connection })
  // A worker that closes may have fetched a job without running it. Locks are long, so that no job runs twice.
  for (const job of await queue.getActive()) await (await queue.getBackend().client).del(`${queue.toKey(job.id)}:lock`)
  const worker = new Worker('jobs', work, { connection, ...WORKER })
  process.on('SIGTERM', () => {
    ended = true
    worker.close()
  })
  for (; name && !ended; await sleep(10)) {
    if (added - done >= BACKLOG_MAX) continue
    const id = `${name}-${added}`
    await queue.add('job', { id }, [{}, { delay: 300 }, { priority: 2 }][added % 3])
    added++
    console.log(`added ${id}`)
  }
  if (!name) {
    while ((await queue.getJobCountByTypes('waiting', 'active', 'delayed', 'prioritized')) > 0) await sleep(50)
    for (const job of await queue.getCompleted()) console.log(`stored ${job.returnvalue}`)
  }
  await worker.close()
  await queue.close()
  process.exit(0)
}

main()
