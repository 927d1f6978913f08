"""A renewed certificate is the same as the one before, apart from its key and its dates."""

import shutil
import ssl

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding, load_pem_private_key

from raftd.config.certificates import client_in
from tests.harness.ctl import raftctl, run_ctl


@pytest.fixture(autouse=True)
def authority(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    raftctl("tls", "init", "--cluster", "blue")


def hosts(*arguments):
    return [each["hosts"] for each in raftctl("tls", "issue", *arguments)["certificates"]]


def test_each_node_keeps_its_hosts(tmp_path):
    wanted = [["db1.example", "10.0.0.1"], ["db2.example", "10.0.0.1"]]
    assert hosts(1, 2, "--host", "db{id}.example", "--host", "10.0.0.1") == wanted
    assert hosts(1, 2, "--renew") == wanted
    assert hosts(1, 2, "--renew", "--out", "elsewhere") == wanted
    (tmp_path / "tls" / "node-1.crt").write_text("damaged")
    assert hosts(1, 2, "--renew") == wanted
    ran = run_ctl("tls", "issue", "1", "--renew", "--host", "db1.example")
    assert "no longer reach node 1 as 10.0.0.1" in ran.err


@pytest.mark.parametrize("typed", ["db,::1", "DB. [::1]", "https://db:2379/,https://[::1]:2379"])
def test_hosts_as_people_type_them(typed):
    assert hosts(1, "--host", typed) == [["db", "::1"]]


def test_nothing_is_issued_if_one_certificate_cannot_be(tmp_path):
    hosts(2)
    assert run_ctl("tls", "issue", "1", "2").code == 2
    assert "neither a host name" in run_ctl("tls", "issue", "1", "--host", "bücher").err
    assert not (tmp_path / "tls" / "node-1.crt").exists()


def rights(*options):
    made = raftctl("tls", "issue-client", "app", *options)
    # As a node reads it.
    named = client_in(ssl._ssl._test_decode_cert(made["path"]), "blue")
    assert (made["role"], made["prefix"].encode()) == (named.role, named.prefix)
    return made["role"], made["prefix"]


def test_a_client_keeps_its_role_and_its_prefix():
    odd = "ä b?&%/"
    assert rights("--read-write", "--prefix", odd) == rights("--renew") == ("rw", odd)
    assert rights("--renew", "--read-only") == ("ro", odd)
    assert "--all-keys" in run_ctl("tls", "issue-client", "app", "--renew", "--admin").err
    assert rights("--renew", "--admin", "--all-keys") == rights("--renew") == ("admin", "")


def test_an_empty_prefix_is_not_taken_for_all_keys():
    assert run_ctl("tls", "issue-client", "app", "--prefix", "").code == 2


def test_renewal_keeps_and_reports_the_validity_period():
    assert "good for 3 days" in run_ctl("tls", "issue", "1", "--days", "3d").out
    assert "good for 3 days" in run_ctl("tls", "issue", "1", "--renew").out
    ran = run_ctl("tls", "issue", "1", "--renew", "--days", "9999")
    assert "good for 3650 days" in ran.out
    assert "ends with its CA" in ran.err


def test_a_certificate_of_an_earlier_ca_is_not_called_revoked():
    hosts(1)
    raftctl("tls", "init", "--cluster", "blue", "--dir", "new")
    ran = run_ctl("tls", "revoke", "tls/node-1.crt", "--dir", "new", "--yes")
    assert ran.code == 2
    assert "the --dir of the CA that has signed it" in ran.err


def test_a_node_is_revoked_beside_the_records_of_an_earlier_ca(tmp_path):
    earlier, other = raftctl("tls", "issue", 1, 2)["certificates"]
    raftctl("tls", "init", "--cluster", "blue", "--dir", "new")
    (made,) = raftctl("tls", "issue", 1, "--dir", "new")["certificates"]
    shutil.copytree(tmp_path / "tls" / "issued", tmp_path / "new" / "issued", dirs_exist_ok=True)
    by_file = run_ctl("tls", "revoke", "new/node-1.crt", "--dir", "new", "--yes")
    assert by_file.code == 0
    assert "--node" not in by_file.err
    assert f"{earlier['serial']} of node 1 is not in this list" in by_file.err
    by_id = raftctl("tls", "revoke", "--node", 1, "--dir", "new", "--yes")
    assert by_id["serials"] == [made["serial"]]
    assert by_id["not_revoked"] == [earlier["serial"]]
    only_earlier = run_ctl("tls", "revoke", "--node", "2", "--dir", "new", "--yes")
    assert only_earlier.code == 2
    assert "no certificate to node 2" in only_earlier.err
    assert other["serial"] in only_earlier.err


def test_the_file_of_a_node_may_be_from_a_ca_that_was_replaced_in_place(tmp_path):
    (earlier,) = raftctl("tls", "issue", 1)["certificates"]
    for name in ("ca.crt", "ca.key"):
        (tmp_path / "tls" / name).unlink()
    raftctl("tls", "init", "--cluster", "blue")
    (made,) = raftctl("tls", "issue", 1, "--out", "elsewhere")["certificates"]
    done = raftctl("tls", "revoke", "--node", 1, "--yes")
    assert (done["serials"], done["not_revoked"]) == ([made["serial"]], [earlier["serial"]])


@pytest.mark.parametrize("command", [("issue", "1"), ("revoke",)])
def test_nothing_is_signed_with_the_key_of_another_ca(tmp_path, command):
    raftctl("tls", "init", "--cluster", "blue", "--dir", "new")
    shutil.copy(tmp_path / "new" / "ca.crt", tmp_path / "tls")
    ran = run_ctl("tls", *command)
    assert ran.code == 2
    assert "is not the key of" in ran.err
    assert {file.name for file in (tmp_path / "tls").iterdir()} == {"ca.crt", "ca.key"}


def test_nothing_is_signed_by_a_node(tmp_path):
    hosts(1)
    for ending in ("crt", "key"):
        shutil.copy(tmp_path / "tls" / f"node-1.{ending}", tmp_path / "tls" / f"ca.{ending}")
    ran = run_ctl("tls", "issue", "2")
    assert ran.code == 2
    assert "is not the certificate of a CA" in ran.err


def test_the_advice_of_a_revocation_names_the_same_ca():
    place = "--dir", "new ca"
    raftctl("tls", "init", "--cluster", "blue", *place)
    for _ in range(2):
        raftctl("tls", "issue", 1, "--renew", *place)
    by_file = run_ctl("tls", "revoke", "new ca/node-1.crt", *place, "--yes")
    assert "raftctl tls revoke --node 1 --dir 'new ca'" in by_file.err
    by_id = run_ctl("tls", "revoke", "--node", "1", *place, "--yes")
    assert "raftctl tls issue 1 --renew --dir 'new ca'" in by_id.err
    assert "if this CA is being replaced, issue with the new one's --dir" in by_id.err


def test_a_renewal_that_has_no_hosts_to_keep_says_so():
    assert "no earlier certificate of node 1" in run_ctl("tls", "issue", "1", "--renew").err
    assert "no earlier" not in run_ctl("tls", "issue", "1", "--renew").err
    assert "no earlier" not in run_ctl("tls", "issue", "2", "--renew", "--host", "db2").err


IS_CA = x509.BasicConstraints(ca=True, path_length=None)


def usage(*, certificates=True, lists=True):
    return x509.KeyUsage(True, False, False, False, False, certificates, lists, False, False)


def netscape_type(encoded):
    oid = x509.ObjectIdentifier("2.16.840.1.113730.1.1")
    return x509.UnrecognizedExtension(oid, bytes.fromhex(encoded))


def sign_the_ca_again(folder, extensions):
    """Give it these extensions in place of its basic constraints and key usage."""
    file = folder / "tls" / "ca.crt"
    key = load_pem_private_key(file.with_suffix(".key").read_bytes(), None)
    ca = x509.load_pem_x509_certificate(file.read_bytes())
    dates = ca.not_valid_before_utc, ca.not_valid_after_utc
    builder = x509.CertificateBuilder(ca.subject, ca.subject, key.public_key(), 1, *dates)
    names = [each.value for each in ca.extensions if not each.critical]
    for extension in (*names, *extensions):
        builder = builder.add_extension(extension, critical=False)
    file.write_bytes(builder.sign(key, SHA256()).public_bytes(Encoding.PEM))


@pytest.mark.parametrize(
    ("extensions", "accepted"),
    [
        ([], False),
        ([IS_CA, usage(certificates=False)], False),
        ([IS_CA], True),
        ([usage()], True),
        ([netscape_type("03020004")], True),
        ([netscape_type("0303000400")], True),
        ([netscape_type("0381020004")], True),
    ],
)
def test_only_a_certificate_that_may_sign_is_used_as_the_ca(tmp_path, extensions, accepted):
    sign_the_ca_again(tmp_path, extensions)
    ran = run_ctl("tls", "issue", "1")
    assert ran.code == (0 if accepted else 2)
    assert ("is not the certificate of a CA" in ran.err) is not accepted


def test_a_ca_without_basic_constraints_is_shown_as_one(tmp_path):
    sign_the_ca_again(tmp_path, [usage()])
    (shown,) = raftctl("tls", "show", "tls/ca.crt")["certificates"]
    assert shown["authority"]


def test_no_list_is_made_by_a_ca_that_may_not_sign_it(tmp_path):
    sign_the_ca_again(tmp_path, [IS_CA, usage(lists=False)])
    hosts(1)
    ran = run_ctl("tls", "revoke", "--node", "1", "--yes")
    assert ran.code == 2
    assert "may not sign revocation lists" in ran.err
    assert "give the new ca.crt to every node" in ran.err
    assert not (tmp_path / "tls" / "ca.crl").exists()
