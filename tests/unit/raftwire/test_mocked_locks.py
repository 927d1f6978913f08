"""A program's own tests can replace the blocks of locks and leases by mocks."""

import asyncio
from unittest import mock

import pytest

from raftwire import AsyncClient, Client

pytestmark = [
    pytest.mark.parametrize("autospec", [None, True]),
    pytest.mark.parametrize(
        "make",
        [lambda client: client.lock("a"), lambda client: client.lease()],
        ids=["lock", "lease"],
    ),
]


def test_with(tmp_path, make, autospec):
    held = make(Client(tmp_path / "unused"))
    with (
        mock.patch.object(type(held), "__enter__", autospec=autospec),
        mock.patch.object(type(held), "__exit__", autospec=autospec) as leave,
        held,
    ):
        pass
    assert (held in leave.call_args.args) == bool(autospec)


def test_async_with(tmp_path, make, autospec):
    held = make(AsyncClient(tmp_path / "unused"))

    async def use():
        async with held:
            pass

    with (
        mock.patch.object(type(held), "__aenter__", autospec=autospec),
        mock.patch.object(type(held), "__aexit__", autospec=autospec) as leave,
    ):
        asyncio.run(use())
    leave.assert_awaited_once()
