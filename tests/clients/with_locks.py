"""Locks of redis-py, whose release and extension are Lua scripts: clients fight over them, each through a node of its own.

    with_locks.py COUNT HOST:PORT...

Continues until more than COUNT locks were taken, so that a busy machine takes longer.
Prints how many locks were taken. Fails if two clients held one lock at one time.
"""

import random
import sys
import threading
import time

import redis

SECONDS = 12
SECONDS_MAX = 90
CLIENTS = 8
LOCKS = 3
LEASE = 4
TICK = 0.02


class Holders:
    """Who holds each lock, and until when it may believe so."""

    def __init__(self):
        self.mutex = threading.Lock()
        self.held = {}
        self.taken = 0
        self.problem = None

    def enter(self, name, asked):
        with self.mutex:
            if self.held.get(name, 0) > time.monotonic():
                self.problem = f"two clients hold {name}"
            self.held[name] = asked + LEASE
            self.taken += 1

    def leave(self, name):
        with self.mutex:
            self.held.pop(name, None)


def work(client, holders):
    name = f"lock:{random.randrange(LOCKS)}"
    lock = client.lock(name, timeout=LEASE)
    asked = time.monotonic()
    if not lock.acquire(blocking=False):
        # All clients wake together, so that their requests for a free lock collide.
        time.sleep(TICK - time.monotonic() % TICK)
        return
    holders.enter(name, asked)
    try:
        time.sleep(random.random() / 200)
        lock.extend(LEASE, replace_ttl=True)
    finally:
        holders.leave(name)
    lock.release()


def fight(addr, holders, count):
    host, port = addr.rsplit(":", 1)
    client = redis.Redis(host=host, port=int(port), socket_timeout=10)
    began = time.monotonic()
    while time.monotonic() - began < (SECONDS if holders.taken > count else SECONDS_MAX) and not holders.problem:
        try:
            work(client, holders)
        except redis.RedisError as error:
            # The node is down, or the outcome is unknown: the lock ends by its time to live.
            print(f"{addr}: {error!r}", file=sys.stderr)
            time.sleep(0.2)


def main():
    holders, count, addrs = Holders(), int(sys.argv[1]), sys.argv[2:]
    threads = [threading.Thread(target=fight, args=(addrs[i % len(addrs)], holders, count)) for i in range(CLIENTS)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    if holders.problem:
        sys.exit(holders.problem)
    print(holders.taken)


main()
