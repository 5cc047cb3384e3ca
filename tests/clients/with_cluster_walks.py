"""Checks that redis-py's RedisCluster sees each key and each keyspace event once. Leaves 200 keys.

    with_cluster_walks.py HOST:PORT...
"""

import sys

import redis
from redis.cluster import ClusterNode, RedisCluster

KEYS = sorted(f"key:{number}".encode() for number in range(200))


def expect(what, found, wanted):
    if found != wanted:
        sys.exit(f"{what}: {found}, not {wanted}")


def events_before_end(subscriber):
    """Returns the keys of the events up to the message on the channel `end`."""
    keys = []
    for message in subscriber.listen():
        if message["channel"] == b"end":
            return keys
        keys.append(message["data"])
    sys.exit("the subscription has ended")


addresses = [address.rsplit(":", 1) for address in sys.argv[1:]]
cluster = RedisCluster(startup_nodes=[ClusterNode(host, int(port)) for host, port in addresses], socket_timeout=20)
expect("primaries", len(cluster.get_primaries()), len(addresses))
nodes = [redis.Redis(host, int(port), socket_timeout=20) for host, port in addresses]
nodes[0].config_set("notify-keyspace-events", "E$")
subscribers = [node.pubsub() for node in nodes]
for subscriber in subscribers:
    subscriber.subscribe("__keyevent@0__:set", "end")
    expect("subscriptions", [subscriber.get_message(timeout=20)["data"] for _ in range(2)], [1, 2])

for key in KEYS:
    cluster.set(key, 1)
nodes[0].publish("end", "")
expect("events", sorted(key for subscriber in subscribers for key in events_before_end(subscriber)), KEYS)
expect("scan_iter", sorted(cluster.scan_iter()), KEYS)
expect("scan_iter of a type", sorted(cluster.scan_iter(count=1000, _type="string")), KEYS)
expect("keys", sorted(cluster.keys(target_nodes=RedisCluster.PRIMARIES)), KEYS)
expect("dbsize", cluster.dbsize(target_nodes=RedisCluster.PRIMARIES), len(KEYS))

# The client sends each of these to all primaries, which share their functions.
cluster.function_load("#!lua name=library\nredis.register_function('one', function() return 1 end)")
libraries = nodes[0].function_dump()
cluster.function_delete("library")
expect("libraries", nodes[1].function_list(), [])
cluster.function_restore(libraries)
expect("function", cluster.fcall("one", 1, KEYS[0]), 1)
try:
    cluster.function_load("#!lua name=library\nredis.register_function('two', function() return 2 end)")
    sys.exit("other code has replaced the library")
except redis.ResponseError as error:
    expect("error", str(error), "Library 'library' already exists")
print("ok")
