"""The rate limiter `limits` (of Flask-Limiter, slowapi), while the cluster loses a node.

    limits_fixed.py SECONDS HOST:PORT
"""

import sys
import time

from limits import parse
from limits.storage import storage_from_string
from limits.strategies import FixedWindowRateLimiter, MovingWindowRateLimiter, SlidingWindowCounterRateLimiter
from rounds import repeat

seconds, addr = int(sys.argv[1]), sys.argv[2]
storage = storage_from_string(f"redis://{addr}")
limiters = [FixedWindowRateLimiter(storage), MovingWindowRateLimiter(storage), SlidingWindowCounterRateLimiter(storage)]
limit = parse("5 per day")
begun = str(time.time())


def work(number):
    for place, limiter in enumerate(limiters):
        hits = [limiter.hit(limit, begun, f"{place}-{number}") for _ in range(7)]
        assert hits == [True] * 5 + [False] * 2, (limiter, hits)


repeat(seconds, work)
