"""A program can wrap a generator of its own as the items of a stream."""

import asyncio

from raftwire import admin
from raftwire.streams import Answers, AsyncItems, Items


def test_its_end_is_no_interrupt():
    assert list(Items(Answers(admin.status()), (n for n in (1, 2)))) == [1, 2]


def test_the_end_of_an_asynchronous_one_is_no_interrupt():
    async def numbers():
        yield 1

    async def read():
        return [n async for n in AsyncItems(Answers(admin.status()), numbers())]

    assert asyncio.run(read()) == [1]
