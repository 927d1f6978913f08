"""TLS between peers: accepted and refused certificates, and reloading."""

from __future__ import annotations

import asyncio
import contextlib
import gc
import os
import shutil
import ssl
import time
import weakref
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest
from cryptography.x509.oid import ExtendedKeyUsageOID

from raftctl.ports import free_port
from raftd.config.daemon_config import DaemonConfig, load
from raftd.membership.contacts import Contacts
from raftd.membership.diagnosis import Diagnosis
from raftd.transport.dial import dial
from raftd.transport.inbound import Connection, Inbound, Session
from raftd.transport.tls import PLAINTEXT, Security, SecurityError, name_in
from raftwire.errors import Code, HelloRefused, RemoteError
from raftwire.peer import Expectations, Hello, PeerFrame
from tests.harness.certificates import Authority
from tests.harness.processes import DEADLINE, until
from tests.unit.raftd.builders import Lines

CLUSTER_ID = bytes(range(16))


def settings(arguments: list[str], node_id: int = 1, **flags: str) -> DaemonConfig:
    files = dict(zip(arguments[::2], arguments[1::2], strict=True))
    return load(
        {
            "node_id": str(node_id),
            "peers": "1=127.0.0.1:7001,2=127.0.0.1:7002",
            "tls_cert": files["--tls-cert"],
            "tls_key": files["--tls-key"],
            "tls_ca": files["--tls-ca"],
            **flags,
        },
        {},
    )


def tls(
    arguments: list[str], node_id: int = 1, told: Lines | None = None, **flags: str
) -> Security:
    return Security(
        settings(arguments, node_id, **flags), told or Lines(), lambda: int(time.time() * 1000)
    )


@pytest.fixture
def authority(tmp_path: Path) -> Authority:
    return Authority(tmp_path)


class Members(Session):
    """The daemon behind the accepting side."""

    def __init__(self, node_id: int) -> None:
        self.frames: list[PeerFrame] = []
        self.hellos: list[Hello] = []
        self._mine = Expectations(node_id=node_id, cluster_id=CLUSTER_ID, incarnation=node_id)

    def mine(self) -> Expectations:
        return self._mine

    def session(self, hello: Hello, connection: Connection) -> Session:
        self.hellos.append(hello)
        return self

    def frame(self, frame: PeerFrame) -> bool:
        self.frames.append(frame)
        return True

    def arriving(self, peer_id: int) -> None:
        pass

    def process_queued(self) -> None:
        pass

    def lost(self) -> None:
        pass


class Listening:
    """A listening node."""

    def __init__(self, security: Security, node_id: int = 1) -> None:
        self.members = Members(node_id)
        self.told = Lines()
        self.inbound = Inbound(self.members, self.told, security)

    async def __aenter__(self) -> Listening:
        self.address = f"127.0.0.1:{free_port()}"
        await self.inbound.listen(self.address)
        return self

    async def __aexit__(self, *_: object) -> None:
        self.inbound.close()

    async def dial(self, security: Security, node_id: int = 2, to: int = 1) -> None:
        mine = Expectations(node_id=node_id, cluster_id=CLUSTER_ID, incarnation=node_id)
        dialer, _ = await dial(self.address, mine, Hello.RAFT, to, security=security)
        dialer.abort()

    def blames_plaintext(self) -> bool:
        """Return whether a member whose port closes handshakes is said to run without TLS."""
        diagnosis = Diagnosis(Mock(), self.inbound.refusals, Contacts(Mock(), Mock()), met={3})
        now = max(at for at, _ in self.inbound.refusals.hosts.values())
        diagnosis.node = Mock(id=1, loop=Mock(time=lambda: now))
        diagnosis.conditions = Mock(sightings=list)
        return diagnosis.explain(3, "proxy.test:1", handshake_closed=True) is not None

    async def refused(self, reason: str) -> str:
        """Wait until a connection was refused for a reason; return the details."""
        await until(lambda: self.inbound.refused[reason] > 0)
        return str(self.told.lines[-1][1]["detail"])


@pytest.fixture(params=["asyncio", "uvloop"])
def runner(request: pytest.FixtureRequest) -> Iterator[asyncio.Runner]:
    """Both event loops, as each has its own implementation of TLS."""
    factory = pytest.importorskip("uvloop").new_event_loop if request.param == "uvloop" else None
    with asyncio.Runner(loop_factory=factory) as made:
        yield made


def test_two_nodes_of_a_cluster_meet(runner: asyncio.Runner, authority: Authority) -> None:
    one = tls(authority.issue("raftd://blue/1", file="1"))
    two = tls(authority.issue("raftd://blue/2", file="2"), 2)

    async def meet() -> str:
        async with Listening(one) as listening:
            mine = Expectations(node_id=2, cluster_id=CLUSTER_ID, incarnation=2)
            dialer, reply = await dial(listening.address, mine, Hello.RAFT, 1, security=two)
            assert reply.node_id == 1
            assert dialer.transport is not None
            version = dialer.transport.get_extra_info("ssl_object").version()
            frame = PeerFrame()
            frame.announce.id, frame.announce.addr = 9, "h" * 250
            encoded = frame.SerializeToString()
            # In one piece with several reads' worth of bytes, and many frames in each read.
            dialer.transport.write((len(encoded).to_bytes(4, "big") + encoded) * 4000)
            await until(lambda: len(listening.members.frames) == 4000)
            dialer.abort()
            return str(version)

    assert runner.run(meet()) == "TLSv1.3"


def test_a_closed_connection_does_not_wait_for_the_garbage_collector(authority: Authority) -> None:
    one = tls(authority.issue("raftd://blue/1", file="1"))
    two = tls(authority.issue("raftd://blue/2", file="2"), 2)

    async def meet() -> None:
        async with Listening(one) as listening:
            await listening.dial(two)
            connection = weakref.ref(next(iter(listening.inbound._accepted)))
            await until(lambda: connection() is None)

    gc.disable()
    try:
        asyncio.run(meet())
    finally:
        gc.enable()


@pytest.mark.sample(4)
@pytest.mark.parametrize(
    ("case", "words"),
    [
        ("another authority", "TLS: "),
        ("no certificate", "TLS: "),
        ("plaintext", "TLS: "),
        ("another cluster", "of another cluster than ours (blue)"),
        ("our own certificate", "it must be ours alone"),
        ("no name", "this names 0"),
        ("two names", "this names 2"),
        ("TLS 1.2", "TLS: "),
    ],
)
def test_refused_certificates(
    runner: asyncio.Runner, authority: Authority, tmp_path: Path, case: str, words: str
) -> None:
    """The connection is closed before the hello is read."""
    one = tls(authority.issue("raftd://blue/1", file="1"))
    good = authority.issue("raftd://blue/2", file="2")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    arguments = {
        "another authority": lambda: Authority(tmp_path, "other").issue("raftd://blue/2", file="3"),
        "another cluster": lambda: authority.issue("raftd://green/2", file="3"),
        "our own certificate": lambda: authority.issue("raftd://blue/1", file="3"),
        "no name": lambda: authority.issue("https://blue/2", file="3"),
        "two names": lambda: authority.issue("raftd://blue/2", "raftd://blue/3", file="3"),
        "TLS 1.2": lambda: good,
    }.get(case, list)()
    if arguments:
        context.load_cert_chain(arguments[1], arguments[3])
    if case == "TLS 1.2":
        context.maximum_version = ssl.TLSVersion.TLSv1_2
    attacker = Security(None, Lines())
    attacker.client = None if case == "plaintext" else context

    async def attack() -> str:
        async with Listening(one) as listening:
            why = "a node with --tls-cert" if case == "plaintext" else None
            with pytest.raises((OSError, RemoteError), match=why):
                await listening.dial(attacker)
            said = await listening.refused("tls")
            assert not listening.members.hellos
            assert listening.blames_plaintext() == (case == "plaintext")
            # An abandoned handshake changes nothing about that.
            _, writer = await asyncio.open_connection(*listening.address.split(":"))
            writer.close()
            await until(lambda: listening.inbound.refused["tls"] == 2)
            assert listening.blames_plaintext() == (case == "plaintext")
            # A correct peer is still accepted.
            await listening.dial(tls(good, 2))
            assert [hello.node_id for hello in listening.members.hellos] == [2]
            return said

    assert words in runner.run(attack())


def test_the_hello_must_match_the_certificate(runner: asyncio.Runner, authority: Authority) -> None:
    one = tls(authority.issue("raftd://blue/1", file="1"))
    two = tls(authority.issue("raftd://blue/2", file="2"), 2)

    async def lie() -> None:
        async with Listening(one) as listening:
            with pytest.raises(HelloRefused) as refused:
                await listening.dial(two, node_id=3)
            assert refused.value.code == Code.CERTIFICATE_MISMATCH
            assert "node 3's, the certificate raftd://blue/2" in refused.value.message
            assert "raftctl tls issue" in refused.value.hint
            assert listening.inbound.refused["certificate_mismatch"] == 1

    runner.run(lie())


def test_the_dialing_node_checks_the_certificate(
    runner: asyncio.Runner, authority: Authority
) -> None:
    """It sends its hello only to a node with the right certificate."""
    two = tls(authority.issue("raftd://blue/2", file="2"), 2)
    three = tls(authority.issue("raftd://blue/3", file="3"), 3, peers="3=127.0.0.1:1")
    green = tls(authority.issue("raftd://green/1", file="4"))

    async def impostor() -> None:
        async with Listening(three, node_id=1) as listening:
            with pytest.raises(HelloRefused) as refused:
                await listening.dial(two, to=1)
            assert "raftd://blue/3, not for node 1" in refused.value.message
            # A JOIN may reach any node, but the reply must match the certificate.
            mine = Expectations(node_id=2, cluster_id=b"", incarnation=2)
            with pytest.raises(HelloRefused, match="node 1 shows raftd://blue/3"):
                await dial(listening.address, mine, Hello.JOIN, 0, security=two)
            assert [hello.kind for hello in listening.members.hellos] == [Hello.JOIN]
        async with Listening(green) as listening:
            with pytest.raises(HelloRefused, match="of another cluster"):
                await listening.dial(two)
        async with Listening(PLAINTEXT) as listening:
            with pytest.raises(OSError, match="a node without --tls-cert"):
                await listening.dial(two)
            assert "it speaks TLS, this node does not" in await listening.refused("other_protocol")

    runner.run(impostor())


def test_connections_without_a_handshake_are_limited(
    runner: asyncio.Runner, authority: Authority, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("raftd.transport.inbound.HANDSHAKE_SECONDS", DEADLINE)
    monkeypatch.setattr("raftwire.limits.UNAUTHENTICATED_CONNECTIONS_MAX", 4)
    one = tls(authority.issue("raftd://blue/1", file="1"))

    async def loiter() -> None:
        async with Listening(one) as listening:
            host, port = listening.address.split(":")
            idle = [await asyncio.open_connection(host, int(port)) for _ in range(6)]
            # The first two are closed for newer ones.
            await until(lambda: listening.inbound.refused["strangers"] == 2)
            with monkeypatch.context() as patch:
                patch.setattr("raftd.transport.inbound.HANDSHAKE_SECONDS", 0.05)
                late = await asyncio.open_connection(host, int(port))
                for reader, _ in (*idle[:2], late):
                    with contextlib.suppress(ConnectionResetError):
                        assert await reader.read() == b""
            await until(lambda: listening.inbound.refused["tls"])
            assert any("not finished in time" in str(line) for line in listening.told.lines)
            for _, writer in (*idle, late):
                writer.close()
            await listening.dial(tls(authority.issue("raftd://blue/2", file="2"), 2))

    runner.run(loiter())


# --- reloading --------------------------------------------------------------------------------


def test_another_ca_replaces_the_old_one(runner: asyncio.Runner, tmp_path: Path) -> None:
    old, new = Authority(tmp_path, "old"), Authority(tmp_path, "new")
    told = Lines()
    arguments = old.issue("raftd://blue/1", file="1")
    one = tls(arguments, told=told)
    two_old = tls(old.issue("raftd://blue/2", file="2old"), 2)
    two_new = tls(new.issue("raftd://blue/2", file="2new"), 2)
    # It trusts both CAs, so that only node 1 changes.
    both = tmp_path / "both.crt"
    both.write_bytes(old.file.read_bytes() + new.file.read_bytes())
    two_new = tls([*new.issue("raftd://blue/2", file="2new")[:4], "--tls-ca", str(both)], 2)

    async def rotate() -> None:
        async with Listening(one) as listening:
            mine = Expectations(node_id=2, cluster_id=CLUSTER_ID, incarnation=2)
            said, _ = await dial(listening.address, mine, Hello.RAFT, 1, security=two_old)
            host, port = listening.address.split(":")
            # This connection has no hello yet.
            silent, writer = await asyncio.open_connection(
                host, int(port), ssl=two_old.client, server_hostname=""
            )
            with pytest.raises((OSError, RemoteError)):
                await listening.dial(two_new)
            # A new certificate of the old CA closes no connection, nor does a copy of the CA's.
            old.issue("raftd://blue/1", file="1")
            shutil.copy(shutil.copy(old.file, tmp_path / "copy"), arguments[5])
            one.reload()
            await listening.dial(two_old)
            assert not said.closed.done()
            new.issue("raftd://blue/1", file="1")
            shutil.copy(new.file, arguments[5])
            one.reload()
            async with asyncio.timeout(5):
                await said.closed
                with contextlib.suppress(ConnectionError):
                    assert await silent.read() == b""
            writer.close()
            assert listening.inbound.refused.total() == 1, "a changed CA refused a member"
            await listening.dial(two_new)
            with pytest.raises((OSError, RemoteError)):
                await listening.dial(two_old)

    runner.run(rotate())
    assert [event for event, _ in told.lines] == ["certificates loaded"] * 3


def test_changed_files_are_loaded_and_invalid_ones_ignored(authority: Authority) -> None:
    told = Lines()
    one = tls(authority.issue("raftd://blue/1", file="1"), told=told, tls_reload="10s")
    first = one.server
    one.check(11.0)
    assert one.server is first
    authority.issue("raftd://blue/1", file="1")
    one.check(15.0)
    assert one.server is first, "the files were read before --tls-reload"
    one.check(22.0)
    assert one.server is not first
    good = one.server
    authority.issue("raftd://blue/7", file="1")
    one.check(33.0)
    assert one.server is good
    assert "certificate of node 7" in one.error
    one.check(44.0)
    assert [event for event, _ in told.lines].count("certificates not loaded") == 1
    authority.issue("raftd://blue/1", file="1")
    one.check(55.0)
    assert one.error == ""
    assert one.server is not good


def test_a_list_that_arrives_before_the_key_is_used_once_the_key_is_there(
    runner: asyncio.Runner, authority: Authority
) -> None:
    files = authority.issue("raftd://blue/1", file="1")
    key_file, ca_file = Path(files[3]), Path(files[5])
    one = tls(files, tls_reload="1s")
    two = tls(authority.issue("raftd://blue/2", file="2"), 2)

    def replace_all_but_the_key() -> None:
        former = key_file.read_bytes()
        authority.issue("raftd://blue/1", file="1")
        shutil.copy(key_file, key_file.with_suffix(".new"))
        key_file.write_bytes(former)
        ca_file.write_bytes(authority.file.read_bytes() + b"\n")

    async def reload() -> None:
        async with Listening(one) as listening:
            mine = Expectations(node_id=2, cluster_id=CLUSTER_ID, incarnation=2)
            said, _ = await dial(listening.address, mine, Hello.RAFT, 1, security=two)
            replace_all_but_the_key()
            one.check(2.0)
            assert "key values mismatch" in one.error
            key_file.with_suffix(".new").rename(key_file)
            one.check(4.0)
            assert one.error == ""
            async with asyncio.timeout(5):
                await said.closed

    runner.run(reload())


def test_a_connection_ends_with_its_certificate(
    runner: asyncio.Runner, authority: Authority
) -> None:
    days = 0.0
    config = settings(authority.issue("raftd://blue/1", file="1"))
    one = Security(config, Lines(), lambda: int((time.time() + days * 86400) * 1000))
    two = tls(authority.issue("raftd://blue/2", file="2", days=1), 2)

    async def expire() -> None:
        nonlocal days
        async with Listening(one) as listening:
            mine = Expectations(node_id=2, cluster_id=CLUSTER_ID, incarnation=2)
            said, _ = await dial(listening.address, mine, Hello.RAFT, 1, security=two)
            one.check(100.0)
            days = 2
            one.check(200.0)
            async with asyncio.timeout(5):
                await said.closed

    runner.run(expire())


@pytest.mark.parametrize(
    ("days", "clients_days", "which", "advice"),
    [
        (3, 20, "certificate", "raftctl tls issue 1"),
        (20, 3, "client CA certificate", "raftctl-tls(1)"),
    ],
)
def test_approaching_expiry_is_logged_once_a_day(
    authority: Authority, days: int, clients_days: int, which: str, advice: str
) -> None:
    told = Lines()
    clients = Authority(authority.folder, "client-ca", clients_days)
    files = authority.issue("raftd://blue/1", file="1", days=days)
    one = tls(files, told=told, client_ca=str(clients.file))
    for now in (1.0, 2.0, 3600.0, 90_000.0):
        one.check(now)
    warnings = [values for event, values in told.lines if event == "certificate expires soon"]
    assert [values["days"] for values in warnings] == [2, 2]
    assert warnings[0]["which"] == which
    assert advice in warnings[0]["advice"]


# --- errors at the start ----------------------------------------------------------------------


def refusal(arguments: list[str], **flags: Any) -> str:
    with pytest.raises(SecurityError) as refused:
        tls(arguments, **flags)
    return str(refused.value)


def test_invalid_files_are_refused(authority: Authority, tmp_path: Path) -> None:
    good = authority.issue("raftd://blue/1", file="1")
    files = dict(zip(good[::2], good[1::2], strict=True))

    def but(**changed: str) -> list[str]:
        merged = {**files, **{f"--{name.replace('_', '-')}": v for name, v in changed.items()}}
        return [word for pair in merged.items() for word in pair]

    other = authority.issue("raftd://blue/2", file="2")
    stranger = Authority(tmp_path, "stranger").issue("raftd://blue/1", file="3")
    assert "certificate of node 2, this is node 1" in refusal(other)
    assert "raftctl tls issue 1" in refusal(other)
    assert "key values mismatch" in refusal(but(tls_key=other[3]))
    assert "No such file" in refusal(but(tls_cert="/nowhere"))
    assert "cannot read the key" in refusal(but(tls_key="/nowhere"))
    assert "authorities" in refusal(but(tls_ca="/nowhere"))
    assert "signed by one of --tls-ca" in refusal(but(tls_cert=stranger[1], tls_key=stranger[3]))
    assert "holds no certificate of an authority" in refusal(but(tls_ca=good[1]))
    assert "expired" in refusal(authority.issue("raftd://blue/1", file="4", days=-1))
    assert "this names 0" in refusal(authority.issue(file="5"))
    assert "not of the form" in refusal(authority.issue("raftd://blue/0", file="6"))
    assert "not of the form" in refusal(authority.issue(f"raftd://blue/{2**53}", file="7"))
    assert "for cluster 'blue', --cluster-token says 'red'" in refusal(good, cluster_token="red")
    tls(good, cluster_token="blue")
    for use in (ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH):
        words = refusal(authority.issue("raftd://blue/1", file="8", use=[use]))
        assert "both server and client use" in words
    os.chmod(good[3], 0o644)
    assert "everybody may read the key" in refusal(good)


def test_a_key_with_a_passphrase_is_refused(authority: Authority, tmp_path: Path) -> None:
    from cryptography.hazmat.primitives import serialization

    arguments = authority.issue("raftd://blue/1", file="1")
    path = Path(arguments[3])
    key = serialization.load_pem_private_key(path.read_bytes(), None)
    path.write_bytes(
        key.private_bytes(
            serialization.Encoding.PEM,
            serialization.PrivateFormat.PKCS8,
            serialization.BestAvailableEncryption(b"secret"),
        )
    )
    assert "a daemon needs one without" in refusal(arguments)


def test_names(authority: Authority) -> None:
    def names(*uris: str) -> dict[str, Any]:
        return {"subjectAltName": tuple(("URI", uri) for uri in uris)}

    assert name_in(names("raftd://a.b-c_D/12")) == ("a.b-c_D", 12)
    assert str(name_in(names("https://x", "raftd://a/1"))) == "raftd://a/1"
    for bad in (
        "raftd://a/",
        "raftd:///1",
        "raftd://a/1/2",
        "raftd://a/01",
        "raftd://a b/1",
        "raftd:a/1",
    ):
        with pytest.raises(SecurityError):
            name_in(names(bad))
    with pytest.raises(SecurityError):
        name_in(None)
