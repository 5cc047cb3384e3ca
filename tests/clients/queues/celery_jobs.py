"""Celery with its Redis broker: a worker runs every task.

    celery_jobs.py JOBS HOST:PORT...

With several addresses the client finds a node by SENTINEL, and so survives the death of its node.
"""

import collections
import sys
import time

from celery import Celery
from celery.contrib.testing.worker import start_worker

count, addrs = int(sys.argv[1]), sys.argv[2:]
url = f"redis://{addrs[0]}" if len(addrs) == 1 else ";".join(f"sentinel://{addr}" for addr in addrs)
app = Celery("test", broker=url)
if len(addrs) > 1:
    app.conf.broker_transport_options = {"master_name": "mymaster"}
    # The producer waits for a failover, which takes longer than its three quick retries.
    app.conf.task_publish_retry_policy = {"max_retries": 100}
seen = collections.Counter()


@app.task
def note(number):
    seen[number] += 1


with start_worker(app, perform_ping_check=False, shutdown_timeout=60):
    for number in range(count):
        note.delay(number)
    while len(seen) < count:
        time.sleep(0.05)
print(f"{sum(times > 1 for times in seen.values())} twice")
print("ok")
