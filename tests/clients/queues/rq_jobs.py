"""RQ: a waiting worker runs every job, one that depends on another, and one that fails.

rq_jobs.py JOBS HOST:PORT...
"""

import sys
import threading
import time

from redis import Redis
from rq import Queue, SimpleWorker

count, addrs = int(sys.argv[1]), sys.argv[2:]
queue = Queue(connection=Redis.from_url(f"redis://{addrs[0]}"))
worker = SimpleWorker(["default"], connection=Redis.from_url(f"redis://{addrs[-1]}"))
jobs = []


def produce():
    while SimpleWorker.count(queue=queue) == 0:
        time.sleep(0.02)
    jobs.extend(queue.enqueue("math.sqrt", number * number) for number in range(count))
    jobs.append(queue.enqueue("math.sqrt", count * count, depends_on=jobs[-1]))
    queue.enqueue("math.sqrt", -1)


producer = threading.Thread(target=produce)
producer.start()
worker.work(max_jobs=count + 2, logging_level="CRITICAL")
producer.join()
assert [job.return_value() for job in jobs] == list(range(count + 1))
assert queue.failed_job_registry.count == 1
print("ok")
