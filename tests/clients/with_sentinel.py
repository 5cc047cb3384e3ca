"""A client of redis-py that finds its master by Sentinel, and writes the address of its node to `at:redis-py`.

    with_sentinel.py NAME DATABASE HOST:PORT...

Ends when the key `done` exists. It repeats a command after a lost connection or a time-out, and fails at an error reply.
"""

import sys
import time

from redis import exceptions
from redis.backoff import NoBackoff
from redis.retry import Retry
from redis.sentinel import Sentinel


def main() -> None:
    name, database, *addrs = sys.argv[1:]
    nodes = [(host, int(port)) for host, port in (addr.rsplit(":", 1) for addr in addrs)]
    # The library's own retries stay with the old address.
    once = Retry(NoBackoff(), 0)
    sentinel = Sentinel(nodes, sentinel_kwargs={"socket_timeout": 1, "retry": once})
    db = sentinel.master_for(name, db=int(database), socket_timeout=3, retry=once)
    while True:
        try:
            if db.exists("done"):
                return
            db.set("at:redis-py", db.client_info()["laddr"])
        except (exceptions.ConnectionError, exceptions.TimeoutError) as error:
            print(repr(error), file=sys.stderr)
        time.sleep(0.02)


main()
