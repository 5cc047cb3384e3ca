"""Django Channels: messages to a channel and to a group arrive in their order.

django_channels.py MESSAGES HOST:PORT...
"""

import asyncio
import sys

from channels_redis.core import RedisChannelLayer

count, addrs = int(sys.argv[1]), sys.argv[2:]


async def main():
    sender, receiver = (RedisChannelLayer(hosts=[f"redis://{addr}"]) for addr in (addrs[0], addrs[-1]))
    channel = await receiver.new_channel()
    await receiver.group_add("room", channel)
    for number in range(count):
        waiting = asyncio.create_task(receiver.receive(channel))
        send = sender.group_send("room", {"number": number}) if number % 2 else sender.send(channel, {"number": number})
        await send
        assert (await waiting)["number"] == number
    await sender.send(channel, {"number": 0})
    await sender.flush()
    assert await sender.connection(0).keys("asgi*") == []
    print("ok")


asyncio.run(main())
