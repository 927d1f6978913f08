"""raftctl tls: the CA, certificates, and revocation."""

from __future__ import annotations

import json
import os
import shlex
import ssl
import stat
import time
from pathlib import Path

import pytest

from tests.harness.ctl import run_ctl


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    ran = run_ctl("tls", "init", "--cluster", "blue", "--dir", str(tmp_path / "tls"))
    assert ran.code == 0, ran.err
    return tmp_path / "tls"


def mode(path: Path) -> int:
    return stat.S_IMODE(path.stat().st_mode)


def test_init_and_issue_create_all_files_of_three_nodes(folder: Path) -> None:
    ran = run_ctl("tls", "issue", "1", "2", "3", "--dir", str(folder), "--json")
    assert ran.code == 0
    made = ran.data["certificates"]
    assert [one["name"] for one in made] == [f"raftd://blue/{n}" for n in (1, 2, 3)]
    assert {path.name for path in folder.iterdir()} == {
        "ca.crt",
        "ca.key",
        "node-1.crt",
        "node-1.key",
        "node-2.crt",
        "node-2.key",
        "node-3.crt",
        "node-3.key",
        "issued",
    }
    assert mode(folder) == 0o700
    assert {mode(path) for path in folder.glob("*.key")} == {0o600}
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_verify_locations(str(folder / "ca.crt"))
    (authority,) = context.get_ca_certs()
    assert authority["subject"] == ((("commonName", "raftd blue ca"),),)
    days = (made[0]["not_after_ms"] / 1000 - time.time()) / 86400
    assert 396 < days <= 397


def test_files_are_overwritten_only_with_renew(folder: Path) -> None:
    where = ["--dir", str(folder)]
    ran = run_ctl("tls", "init", "--cluster", "red", *where)
    assert ran.code == 2
    assert "would not trust a second one" in ran.err
    assert run_ctl("tls", "issue", "1", *where).code == 0
    first = (folder / "node-1.crt").read_bytes()
    ran = run_ctl("tls", "issue", "1", *where)
    assert ran.code == 2
    assert "--renew" in ran.err
    assert (folder / "node-1.crt").read_bytes() == first
    assert run_ctl("tls", "issue", "1", "--renew", *where).code == 0
    assert (folder / "node-1.crt").read_bytes() != first


def test_advised_commands_work_for_a_folder_with_a_space(tmp_path: Path) -> None:
    ran = run_ctl("tls", "issue", "1", "--dir", str(tmp_path / "my tls"))
    for lead in "make one: raftctl ", "next: raftctl ":
        ran = run_ctl(*shlex.split(ran.err.partition(lead)[2].splitlines()[0]))
        assert ran.code == 0, ran.err
    assert (tmp_path / "my tls" / "node-3.crt").exists()


def test_errors_have_advice(folder: Path, tmp_path: Path) -> None:
    ran = run_ctl("tls", "issue", "1", "--dir", str(tmp_path / "none"))
    assert ran.code == 2
    assert "raftctl tls init --cluster NAME" in ran.err
    for name in ("", "a/b", "x" * 65, "a b"):
        assert run_ctl("tls", "init", "--cluster", name, "--dir", str(tmp_path / "x")).code == 2
    assert run_ctl("tls", "issue", "0", "--dir", str(folder)).code == 2
    assert run_ctl("tls", "issue", "--dir", str(folder)).code == 2
    (folder / "ca.key").unlink()
    assert "ca.key: No such file" in run_ctl("tls", "issue", "1", "--dir", str(folder)).err
    assert run_ctl("tls", "show", str(folder / "ca.key")).code == 2
    (tmp_path / "garbage").write_text("x")
    assert "no certificate" in run_ctl("tls", "show", str(tmp_path / "garbage")).err


def test_a_certificate_does_not_outlive_its_authority(tmp_path: Path) -> None:
    where = ["--dir", str(tmp_path)]
    run_ctl("tls", "init", "--cluster", "blue", "--days", "10", *where)
    made = run_ctl("tls", "issue", "1", "--days", "100", *where, "--json").data["certificates"][0]
    assert (made["not_after_ms"] / 1000 - time.time()) / 86400 <= 10


def test_show(folder: Path) -> None:
    run_ctl("tls", "issue", "7", "--dir", str(folder), "--host", "a.example", "--host", "::1")
    files = [str(folder / "ca.crt"), str(folder / "node-7.crt")]
    ran = run_ctl("tls", "show", *files)
    lines = ran.out.splitlines()
    assert lines[1].split()[1:3] == ["raftd://blue/", "authority"]
    assert lines[2].split()[1:3] == ["raftd://blue/7", "node"]
    rows = [
        json.loads(line) for line in run_ctl("tls", "show", *files, "-o", "ndjson").out.splitlines()
    ]
    assert rows[0]["node_id"] is None
    assert rows[0]["authority"] is True
    assert rows[1]["hosts"] == ["a.example", "::1"]
    openssl = ssl.PEM_cert_to_DER_cert((folder / "node-7.crt").read_text())
    assert len(bytes.fromhex(rows[1]["sha256"])) == 32
    assert openssl


def test_revoked_certificates_add_up(folder: Path) -> None:
    where = ["--dir", str(folder)]
    made = run_ctl("tls", "issue", "1", "2", *where, "--json").data["certificates"]
    first, second = made
    ran = run_ctl("tls", "revoke", first["path"], *where)
    assert ran.code == 2
    assert "--yes" in ran.err
    assert run_ctl("tls", "revoke", first["path"], *where, "--yes").code == 0
    data = run_ctl("tls", "revoke", second["path"], *where, "--yes", "--json").data
    assert sorted(data["serials"]) == sorted(one["serial"] for one in made)
    # Only a new signature needs no confirmation.
    again = run_ctl("tls", "revoke", *where, "--json").data
    assert sorted(again["serials"]) == sorted(data["serials"])
    other = folder.parent / "other"
    run_ctl("tls", "init", "--cluster", "red", "--dir", str(other))
    ran = run_ctl("tls", "revoke", str(other / "ca.crt"), *where, "--yes")
    assert "was not issued by the CA of nodes" in ran.err


def test_revoke_node_includes_replaced_certificates(
    folder: Path,
) -> None:
    where = ["--dir", str(folder)]
    issued = [
        run_ctl("tls", "issue", "3", "--renew", *where, "--json").data["certificates"][0]["serial"]
        for _ in range(3)
    ]
    # The file has only the newest certificate; the output names the others.
    ran = run_ctl("tls", "revoke", str(folder / "node-3.crt"), *where, "--yes")
    assert all(serial in ran.err for serial in issued[:2])
    assert "raftctl tls revoke --node 3" in ran.err
    data = run_ctl("tls", "revoke", "--node", "3", *where, "--yes", "--json").data
    assert sorted(data["serials"]) == sorted(issued)
    ran = run_ctl("tls", "revoke", "--node", "4", *where, "--yes")
    assert ran.code == 2
    assert "no certificate to node 4" in ran.err


def test_a_special_file_is_not_replaced(folder: Path) -> None:
    """Otherwise root could replace /dev/null."""
    pipe = folder / "node-9.key"
    os.mkfifo(pipe)
    ran = run_ctl("tls", "issue", "9", "--renew", "--dir", str(folder))
    assert (ran.code, "is not a regular file" in ran.err) == (1, True)
    assert pipe.is_fifo()
