"""What a program does with meta-memcache: it writes through the first node and reads through the last.

with_meta_memcache.py HOST:PORT...
"""

import sys

from meta_memcache import (
    CacheClient,
    Key,
    LeasePolicy,
    RequestFlags,
    ServerAddress,
    StalePolicy,
    connection_pool_factory_builder,
)


def expect(what, found, wanted):
    if found != wanted:
        sys.exit(f"{what}: {found!r}, not {wanted!r}")


def connect(address):
    host, port = address.rsplit(":", 1)
    pools = connection_pool_factory_builder(connection_timeout=20, recv_timeout=20)
    return CacheClient.cache_client_from_servers([ServerAddress(host=host, port=int(port))], pools)


def main():
    client = connect(sys.argv[1])
    other = connect(sys.argv[-1])
    token = client.set_cas("first", 0, ttl=100)
    expect("set_cas", [client.set("first", n, ttl=100, cas_token=token) for n in (1, 2)], [True, False])
    expect("set", client.set("k", {"a": 1}, ttl=100), True)
    expect("get", other.get("k"), {"a": 1})
    expect("refill", client.refill("k", "no", ttl=100), False)
    _, token = client.get_cas("k")
    expect("cas", [client.set("k", value, ttl=100, cas_token=token) for value in "vw"], [True, False])
    expect("touch", client.touch("k", ttl=200), True)
    expect("multi_get", other.multi_get(["k", "none"]), {Key("k"): "v", Key("none"): None})
    stale = StalePolicy(mark_stale_on_deletion_ttl=30)
    expect("invalidate", client.delete("k", stale_policy=stale), True)
    expect("only the first reader of a stale value misses", [other.get("k"), other.get("k")], [None, "v"])
    expect("get_or_lease", other.get_or_lease("leased", LeasePolicy()), None)
    expect("first delta", client.delta_initialize_and_get("n", 1, initial_value=40, initial_ttl=100), 40)
    expect("delta with a new time to live", client.delta_and_get("n", 2, refresh_ttl=5000), 42)
    left = other.meta_get(Key("n"), RequestFlags(return_ttl=True)).flags.ttl
    expect("time to live", 4000 < left <= 5000, True)
    print("ok")


main()
