"""A value that a read has cached is neither seen by a call, nor kept when a call resets it."""

import contextlib
import functools
import logging
from pathlib import Path

import pytest

import raftd
import raftd.testing
from raftd.objects.format.calls import outcome


class Cart(raftd.Replicated):
    def __init__(self):
        self.prices = [1]
        self.charged = 0
        self._memo = None

    @functools.cached_property
    def total(self):
        return sum(self.prices)

    @functools.cached_property
    def _total(self):
        return sum(self.prices)

    @functools.cached_property
    def _log(self):
        return logging.getLogger("cart")

    @functools.cached_property
    def _own(self):
        return {}

    def memo(self):
        if self._memo is None:
            self._memo = sum(self.prices)
        return self._memo

    @raftd.replicated
    def add(self, price, how="pop"):
        self.prices.append(price)
        self.forget(how)

    @raftd.replicated
    def forget(self, how):
        self._memo = None
        for name in ("total", "_total"):
            if how == "pop":
                self.__dict__.pop(name, None)
            elif how == "check" and name in vars(self):
                del vars(self)[name]
            elif how == "del":
                with contextlib.suppress(AttributeError):
                    delattr(self, name)

    @raftd.replicated
    def append(self, price):
        self.prices.append(price)

    @raftd.replicated
    def charge(self):
        self.charged += self._total
        return self.charged

    @raftd.replicated
    def report(self):
        self._log.debug("%d prices", len(self.prices))


class WarmCart(Cart):
    def __init__(self):
        super().__init__()
        assert self._total == 1


def totals(cart):
    return cart.total, cart._total, cart.memo()


@pytest.mark.parametrize("version", [2, 3])
@pytest.mark.parametrize("how", ["pop", "check", "del"])
def test_a_call_invalidates_what_a_read_has_cached(member, how, version):
    one = member(Cart, version)
    for total in (1, 2, 3):
        assert totals(one.root) == (total,) * 3
        one.call("add", 1, how)


def test_a_call_that_changes_no_row_invalidates_too(member):
    one = member(Cart)
    one.call("forget", "pop")
    assert totals(one.root) == (1, 1, 1)
    one.call("append", 2)
    one.call("forget", "pop")
    assert totals(one.root) == (3, 3, 3)


@pytest.mark.parametrize("version", [2, 3])
def test_members_agree_whichever_of_them_was_read(member, version):
    read, unread = member(Cart, version), member(Cart, version)
    assert read.root._total == 1
    for each in (read, unread):
        each.call("append", 2)
        assert each.call("charge") == 3
    assert read.digest == unread.digest


def test_a_snapshot_empties_caches(member):
    leader, lagging = member(Cart), member(Cart)
    totals(lagging.root)
    leader.call("add", 2)
    lagging.install(leader.checkpoint())
    assert totals(lagging.root) == (3, 3, 3)


def test_a_cache_that_init_has_filled_can_be_invalidated(member):
    one = member(WarmCart)
    one.call("add", 2)
    assert one.root._total == one.restarted().root._total == one.call("charge") == 3


def test_a_cached_logger_belongs_to_the_process(member):
    read, unread = member(Cart), member(Cart)
    assert read.root._log.name == "cart"
    for each in (read, unread):
        each.call("report")
    assert read.digest == unread.digest


def test_a_call_keeps_the_caches_that_it_does_not_invalidate(member):
    one = member(Cart)
    one.root._own["key"] = 1
    one.call("add", 2)
    assert one.root._own == {"key": 1}


def test_a_proxy_computes_a_cached_property_again():
    with (
        raftd.testing.Cluster(size=1, objects={"cart": Cart}) as cluster,
        raftd.ObjectClient(cluster.socket(1)) as client,
    ):
        for cart in (Cart(), client.connect(Cart(), "cart")):
            for total in (1, 2, 3):
                assert (cart.total, cart._total) == (total, total)
                cart.add(1)


def test_marking_a_caching_descriptor_is_refused_with_advice():
    with pytest.raises(TypeError, match="mark a method that calls it"):
        raftd.readonly(functools.cache(Cart.memo))


class Files(raftd.Replicated):
    @functools.cached_property
    def _folder(self):
        return Path("/srv")

    @raftd.replicated
    def where(self):
        return str(self._folder)


class MendedFiles(Files):
    def __init__(self):
        self._folder = Path("/srv")


@pytest.mark.parametrize(
    ("version", "advice"),
    [
        # The released text is part of the result.
        (3, "if it belongs to this process, keep it in a private attribute"),
        (
            4,
            "if it follows from stored data, compute it at each use; if it belongs to this"
            " process, assign it to a private attribute in __init__",
        ),
    ],
)
def test_the_refusal_of_a_cached_path_names_the_remedy(member, version, advice):
    one = member(Files, version)
    with pytest.raises(TypeError, match="PosixPath") as refusal:
        outcome(one.apply(one.command("where")).result)
    assert str(refusal.value).endswith(
        f"declare its class with raftd.storable; {advice}, and let methods change it only through"
        " a callback"
    )
    assert one.restarted(MendedFiles).call("where") == "/srv"


def with_tenant(decorator):
    class Tenant(raftd.Replicated):
        def __init__(self, name):
            self.name = name

        @decorator
        def _folder(self):
            return Path("/srv") / self.name

    class Host(raftd.Replicated):
        def __init__(self):
            self.tenant = Tenant("first")

        @raftd.replicated
        def replace(self, name):
            self.tenant = Tenant(name)

        @raftd.replicated
        def where(self):
            return str(self.tenant._folder)

    return Host


def test_the_refusal_of_a_path_that_follows_from_stored_data_names_the_remedy(member):
    one = member(with_tenant(functools.cached_property), 4)
    one.call("replace", "second")
    with pytest.raises(TypeError, match="if it follows from stored data, compute it at each use"):
        outcome(one.apply(one.command("where")).result)
    assert one.restarted(with_tenant(property)).call("where") == "/srv/second"
    one.call("replace", "third")
    assert one.call("where") == "/srv/third"
