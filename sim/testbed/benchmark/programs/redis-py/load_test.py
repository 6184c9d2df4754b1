"""Tasks share a connection pool, and each request has a deadline. A request may fail, but must never get another one's reply."""
import asyncio
from contextlib import suppress

from redis import RedisError
from redis.asyncio import Redis


async def request(command, *expected):
    with suppress(RedisError, OSError):
        reply = await asyncio.wait_for(command, 1)
        assert reply in expected, f"wrong reply: {reply!r} instead of {expected[0]!r}"
        return True
    return False


async def task(client, name):
    replies = 0
    for number in range(20):
        key = f"{name}-{number}"
        replies += await request(client.set(key, key), True)
        replies += await request(client.get(key), key, None)
    return replies


async def main():
    client = Redis(host="server", decode_responses=True)
    print(sum(await asyncio.gather(*(task(client, name) for name in "abcd"))), "replies")


asyncio.run(main())
