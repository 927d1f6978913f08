"""Access to the admin socket by other users of the host."""

from __future__ import annotations

import grp
import json
import os
import stat
from collections.abc import Callable, Iterator
from unittest.mock import Mock

import pytest

from raftd.service.access import group_id
from raftwire import AdminError, Client, admin
from raftwire.proto.kv_pb2 import KvCommand, KvCompact
from tests.harness.false_peer import FalsePeer
from tests.harness.processes import Cluster, running_cluster
from tests.harness.users import NOBODY, OPERATORS, WATCHERS, as_nobody

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="only root can be other users")


def ask(cluster: Cluster, *, gid: int = NOBODY, groups: tuple[int, ...] = ()) -> dict[str, object]:
    """Ask node 1 as another user."""
    path = str(cluster[1].socket)
    found: dict[str, object] = as_nobody(lambda: questions(path), gid=gid, groups=groups)
    return found


def questions(path: str) -> dict[str, object]:
    """Return the result of each request, or the code of its refusal."""
    said: dict[str, object] = {}
    with Client(path, timeout=5) as client:
        calls: dict[str, Callable[[], object]] = {
            "access": lambda: client.hello().access,
            "status": lambda: client.status().id,
            "propose": lambda: client.propose(b"x").index,
            "loglevel": lambda: client.loglevel("info").level,
            "dry": lambda: client.member_remove(3, dry_run=True).index,
        }
        for name, call in calls.items():
            try:
                said[name] = call()
            except AdminError as error:
                said[name] = str(error.code)
    return said


def refused(said: dict[str, object]) -> bool:
    return set(said.values()) <= {"PERMISSION", "CONNECT"}


def test_a_private_socket_serves_only_its_owner() -> None:
    with running_cluster(1) as cluster:
        cluster.folder.chmod(0o755)
        assert stat.S_IMODE(cluster[1].socket.stat().st_mode) == 0o600
        assert refused(ask(cluster))
        # Also if the permissions of the file were changed.
        cluster[1].socket.chmod(0o666)
        assert refused(ask(cluster))
        status = cluster[1].status()
        assert status is not None
        assert status.counters["refused_clients"] >= 1
        assert "admin client refused" in cluster[1].log_path.read_text()


def test_without_tls_connections_of_other_users_are_refused() -> None:
    with running_cluster(1) as cluster:
        status = cluster[1].status()
        assert status is not None
        cluster_id = status.cluster_id

        def connect() -> str:
            with FalsePeer(2, cluster[1], cluster_id) as peer:
                try:
                    return "ok" if peer.hello().ok else "refused"
                except ConnectionError:
                    return "closed"

        assert as_nobody(connect) == "closed"
        status = cluster[1].status()
        assert status is not None
        assert status.counters["refused_connection_user"] == 1
        with FalsePeer(2, cluster[1], cluster_id) as peer:
            assert peer.hello().ok


def test_no_socket_is_created_where_another_user_could_replace_it() -> None:
    with Cluster(1) as cluster:
        node = cluster[1]
        for uid, mode in ((NOBODY, 0o700), (0, 0o777)):
            os.chown(cluster.folder, uid, -1)
            cluster.folder.chmod(mode)
            node.start()
            assert node.wait() == 1
            assert "other users can change its directory" in node.last_lines()
        cluster.folder.chmod(0o1777)
        cluster.start()


def test_mode_0666_serves_all_users() -> None:
    with running_cluster(1, "--admin-mode", "0666") as cluster:
        cluster.folder.chmod(0o755)
        said = ask(cluster)
        assert said["access"] == "rw"
        assert isinstance(said["propose"], int)


@pytest.fixture(scope="module")
def shared() -> Iterator[Cluster]:
    with running_cluster(
        1,
        "--admin-mode",
        "0666",
        "--admin-group",
        str(OPERATORS),
        "--admin-readonly-group",
        str(WATCHERS),
    ) as cluster:
        cluster.folder.chmod(0o755)
        yield cluster


def test_the_socket_belongs_to_the_group(shared: Cluster) -> None:
    assert shared[1].socket.stat().st_gid == OPERATORS


@pytest.mark.parametrize("how", ["first group", "further group"])
def test_operators_may_do_everything(shared: Cluster, how: str) -> None:
    said = ask(shared, gid=OPERATORS) if how == "first group" else ask(shared, groups=(OPERATORS,))
    assert said["access"] == "rw"
    assert isinstance(said["propose"], int)
    assert said["loglevel"] == "info"
    assert said["dry"] != "PERMISSION"
    # Changes are logged with the user.
    line = [
        record
        for text in shared[1].log_path.read_text().splitlines()
        if (record := json.loads(text))["event"] == "admin request"
    ][-1]
    assert (line["uid"], line["verb"], line["result"]) == (NOBODY, "loglevel", "ok")
    assert line["pid"] > 1


def test_the_read_only_group_changes_nothing(shared: Cluster) -> None:
    said = ask(shared, groups=(WATCHERS,))
    assert said["access"] == "ro"
    assert said["status"] == 1
    assert said["propose"] == said["loglevel"] == "PERMISSION"
    # A dry run is allowed.
    assert said["dry"] != "PERMISSION"


def test_other_users_are_refused(shared: Cluster) -> None:
    assert refused(ask(shared, groups=(1234,)))


def test_a_directory_server_is_asked_for_a_group_only_once(monkeypatch: pytest.MonkeyPatch) -> None:
    asked = Mock(return_value=Mock(gr_gid=7))
    monkeypatch.setattr(grp, "getgrnam", asked)
    assert [group_id("watchers"), group_id("watchers"), group_id("8")] == [7, 7, 8]
    asked.assert_called_once()


def test_deletes_of_ranges_are_logged_with_the_user() -> None:
    with running_cluster(1, "--state-machine", "kv") as cluster, cluster.client() as client:
        for name in ("a1", "a2", "b"):
            client.kv.put(name, "x")
        client.kv.delete("b")
        client.kv.compact(client.kv.delete("a", "b").revision)
        # Data that only resembles a command.
        padding = KvCommand(compact=KvCompact(revision=1)).SerializeToString()
        client.call(admin.propose(padding, noop=True))
        lines = [json.loads(line) for line in cluster[1].log_path.read_text().splitlines()]
    verbs = [(line["verb"], line["uid"]) for line in lines if line["event"] == "admin request"]
    assert verbs[-2:] == [("kv_delete_range", os.getuid()), ("kv_compact", os.getuid())]
