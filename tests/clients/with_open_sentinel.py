"""Writes through redis-py, which sends its password only to the master: with_open_sentinel.py HOST:PORT PASSWORD"""

import sys

from redis.sentinel import Sentinel

host, port = sys.argv[1].split(":")
master = Sentinel([(host, int(port))]).master_for("mymaster", password=sys.argv[2])
sys.exit(0 if master.set("k", "v") else "the write has failed")
