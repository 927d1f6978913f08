"""Certificates as other issuers make them: short-lived, with intermediates, in bundles."""

import asyncio
import contextlib
import datetime
import socket
import ssl
import subprocess
import time

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from raftd.config.certificates import SecurityError, client_in
from raftd.config.daemon_config import load
from raftd.telemetry.logger import new_log
from raftd.transport.tls import Security
from tests.harness.ctl import run_ctl
from tests.harness.needs import needs

HOUR, DAY = 3600, 24 * 3600


class Issued:
    """A certificate with its key; one without a URI is a CA."""

    def __init__(self, folder, name, issuer=None, uri="", *, left=3650 * DAY, age=30):
        key, now = ec.generate_private_key(ec.SECP256R1()), datetime.datetime.now(datetime.UTC)
        self.key, self.issuer = key, issuer
        # cert-manager leaves the subject of a leaf empty.
        self.subject = x509.Name([] if uri else [x509.NameAttribute(x509.OID_COMMON_NAME, name)])
        builder = (
            x509.CertificateBuilder()
            .subject_name(self.subject)
            .issuer_name((issuer or self).subject)
            .public_key(key.public_key())
            .serial_number(x509.random_serial_number())
            .not_valid_before(now - datetime.timedelta(seconds=age))
            .not_valid_after(now + datetime.timedelta(seconds=left))
            .add_extension(x509.BasicConstraints(ca=not uri, path_length=None), critical=True)
        )
        if uri:
            names = x509.SubjectAlternativeName([x509.UniformResourceIdentifier(uri)])
            builder = builder.add_extension(names, critical=True)
        made = builder.sign((issuer or self).key, hashes.SHA256())
        self.pem = made.public_bytes(serialization.Encoding.PEM)
        self.file, self.key_file = folder / f"{name}.crt", folder / f"{name}.key"
        self.file.write_bytes(self.pem + (issuer.pem if uri and issuer.issuer else b""))
        self.key_file.touch(0o600)
        self.key_file.write_bytes(
            key.private_bytes(
                serialization.Encoding.PEM,
                serialization.PrivateFormat.TraditionalOpenSSL,
                serialization.NoEncryption(),
            )
        )


def bundle(file, *certificates):
    file.write_bytes(b"".join(each.pem for each in certificates))
    return file


def security(cert, key, ca, client_ca=None):
    files = {"tls_cert": cert, "tls_key": key, "tls_ca": ca, "client_ca": client_ca}
    flags = {name: str(file) for name, file in files.items() if file}
    return Security(load({"node_id": "1", "peers": "1=127.0.0.1:1", **flags}, {}), new_log())


def node(folder, issuer, ca, client_ca=None, **times):
    own = Issued(folder, "node", issuer, "raftd://blue/1", **{"left": 90 * DAY, **times})
    return security(own.file, own.key_file, ca, client_ca)


def after(seconds):
    return int((time.time() + seconds) * 1000)


@pytest.mark.parametrize("lifetime", [HOUR, 72 * HOUR, 90 * DAY])
def test_a_certificate_is_not_due_before_its_issuer_would_renew_it(tmp_path, lifetime):
    root = Issued(tmp_path, "root")
    material = node(tmp_path, root, root.file, left=lifetime).material
    assert material.due(after(0)) == material.due(after(lifetime * 0.7)) == {}
    assert list(material.due(after(lifetime * 0.8))) == ["certificate"]
    assert material.expiring(after(lifetime * 0.8)) == {}
    assert list(material.expiring(after(lifetime * 0.98))) == ["certificate"]


@pytest.mark.parametrize("trusted", ["root", "intermediate", "both"])
def test_the_end_of_an_intermediate_is_noticed(tmp_path, trusted):
    root = Issued(tmp_path, "root")
    middle = Issued(tmp_path, "middle", root, left=HOUR)
    cas = {"root": [root], "intermediate": [middle], "both": [root, middle]}[trusted]
    material = node(tmp_path, middle, bundle(tmp_path / "cas", *cas)).material
    assert material.expiring(after(0)) == {"CA certificate": pytest.approx(HOUR, abs=300)}


def test_an_unused_expired_ca_in_a_bundle_is_no_alarm(tmp_path):
    root, old = Issued(tmp_path, "root"), Issued(tmp_path, "old", left=-DAY, age=99 * DAY)
    both = bundle(tmp_path / "cas", old, root)
    assert node(tmp_path, root, both, both).material.due(after(0)) == {}


def test_the_end_of_the_intermediate_of_clients_is_noticed(tmp_path):
    root = Issued(tmp_path, "root")
    cas = bundle(tmp_path / "cas", root, Issued(tmp_path, "middle", root, left=HOUR))
    material = node(tmp_path, root, root.file, cas).material
    assert list(material.expiring(after(0))) == ["client CA certificate"]


def accepted(server, cert, key):
    """Return the admission of a client after a handshake with the client port's settings."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    context.load_cert_chain(cert, key)
    admissions = []

    class Admitting(asyncio.Protocol):
        def connection_made(self, transport):
            admissions.append(server.admit_client(transport, print))
            transport.abort()

    def connect(address):
        with (
            contextlib.suppress(OSError),
            context.wrap_socket(socket.create_connection(address)) as sock,
        ):
            sock.recv(1)

    async def meet():
        with socket.create_server(("127.0.0.1", 0)) as listener:
            client = asyncio.get_running_loop().run_in_executor(
                None, connect, listener.getsockname()
            )
            await server.accept_client(listener.accept()[0], Admitting, 30)
            await client

    asyncio.run(meet())
    return admissions[0]


def test_an_intermediate_alone_admits_its_clients_and_no_others(tmp_path):
    root = Issued(tmp_path, "root")
    middle, sibling = Issued(tmp_path, "middle", root, left=DAY), Issued(tmp_path, "sibling", root)
    server = node(tmp_path, root, root.file, middle.file)
    own = Issued(tmp_path, "own", middle, "raftd-client://blue/rw/app")
    admission = accepted(server, own.file, own.key_file)
    assert admission.client.name == "app"
    assert admission.not_after_ms <= after(DAY), "its connection must end with the intermediate"
    other = Issued(tmp_path, "other", sibling, "raftd-client://blue/rw/app")
    with pytest.raises(ConnectionError):
        accepted(server, other.file, other.key_file)
    assert server.refused_clients == 1


@pytest.mark.long
@needs("openssl")
@pytest.mark.parametrize("key", ["rsa:2048", "ed25519"])
def test_a_chain_made_by_openssl(tmp_path, key):
    def openssl(name, issuer, *extensions):
        command = f"openssl req -x509 -newkey {key} -nodes -subj /CN={name} -days 3".split()
        command += ["-keyout", f"{name}.key", "-out", f"{name}.crt"]
        command += ["-CA", f"{issuer}.crt", "-CAkey", f"{issuer}.key"] if issuer else []
        command += [word for each in extensions for word in ("-addext", each)]
        subprocess.run(command, cwd=tmp_path, check=True, capture_output=True)
        return tmp_path / f"{name}.crt", tmp_path / f"{name}.key"

    leaf = "basicConstraints=critical,CA:FALSE"
    (root, _), (middle, _) = openssl("root", ""), openssl("middle", "root")
    own = openssl("node", "middle", leaf, "subjectAltName=URI:raftd://blue/1,DNS:db1")
    client = openssl("app", "middle", leaf, "subjectAltName=URI:raftd-client://blue/ro/a?prefix=a/")
    with pytest.raises(SecurityError, match="intermediate CAs"):
        security(*own, root)
    for file, _ in (own, client):
        file.write_bytes((file.read_bytes() + middle.read_bytes()).replace(b"\n", b"\r\n"))
    server = security(*own, root, root)
    assert server.material.due(after(0)) == {}
    assert (server.material.names_host("DB1"), server.material.names_host("db2")) == (True, False)
    assert accepted(server, *client).client.prefix == b"a/"
    shown = run_ctl("tls", "show", str(own[0]), "--json").data["certificates"]
    assert [(each["node_id"], each["authority"]) for each in shown] == [(1, False), (None, True)]


@pytest.mark.parametrize(
    "uris",
    [
        ["raftd-client://blue/admin/a?prefix=a/"],
        ["raftd-client://blue/rw/a?prefix="],
        ["raftd-client://blue/rw/a?prefix=a&prefix=b"],
        ["raftd-client://blue/rw/a?Prefix=a"],
        ["raftd-client://blue/owner/a"],
        ["raftd-client://green/rw/a"],
        ["raftd-client://blue/rw/a?prefix=a/", "raftd-client://blue/rw/a"],
        ["raftd://blue/1"],
    ],
)
def test_a_name_that_is_not_understood_gives_no_rights(uris):
    with pytest.raises(SecurityError):
        client_in({"subjectAltName": [("URI", uri) for uri in uris]}, "blue")
