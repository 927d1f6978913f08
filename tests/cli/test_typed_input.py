"""raftctl reads input as people type and pipe it, or says what it made of it."""

import json
import subprocess
import sys
import tracemalloc

import pytest

from raftctl import output, progress_bar
from raftctl.cli import run
from raftctl.ports import free_port
from raftwire import kv
from tests.harness.ctl import on
from tests.harness.processes import environment, running_cluster


@pytest.fixture(scope="module")
def node():
    """Its default state machine is log."""
    with running_cluster(1) as cluster:
        yield cluster[1]


@pytest.fixture
def ctl(node):
    return lambda *args, stdin=b"": on(node, "--timeout=60s", *args, stdin=stdin)


def proposed(ctl, count):
    entries = ctl("log", "show", "--type", "NORMAL", "-n", str(count), "--json").data["entries"]
    return [each["data"] for each in entries]


# --- kv ---------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("written", "value"),
    [
        ('{"x":"y"}', '{"x":"y"}'),
        ('{"x": ["it\'s", "\\n"]}', '{"x": ["it\'s", "\\n"]}'),
        ("""'{"x":"y"}'""", '{"x":"y"}'),
        ('"two words"', "two words"),
        ("''", ""),
        ("a#b", "a#b"),
    ],
)
def test_the_value_of_a_step_is_stored_as_meant(ctl, written, value):
    assert ctl("kv", "txn", "--then", f"put v {written}").err == ""
    assert ctl("kv", "get", "v").out == value
    assert ctl("kv", "txn", "--if", f"value v = {written}").out.startswith("then")


@pytest.mark.parametrize("written", [r"C:\temp", 'x="y"', '{x:"y"}'])
def test_a_word_that_loses_characters_gets_a_warning(ctl, written):
    assert f"{written} is read as" in ctl("kv", "txn", "--then", f"put v {written}").err


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize("newline", ["\n", "\r\n"])
def test_a_transaction_is_read_from_standard_input(ctl, encoding, newline):
    ctl("kv", "del", "seat")
    script = 'mod("seat") = "0"\n\nput seat änn\n\nget seat\n\n'.replace("\n", newline)
    assert ctl("kv", "txn", stdin=script.encode(encoding)).out.startswith("then")
    assert ctl("kv", "txn", stdin=script.encode(encoding)).out.splitlines()[1] == "seat änn"


@pytest.mark.parametrize(
    ("script", "words"),
    [
        (b"put a 1\n", "put an empty line before"),
        (b"\nput a 1\n\nput b 2\n", "never be carried out"),
        (b"version a = 0\n\n\n\nput a 1\n", "third empty line"),
        (b"\nput a it's\n", "not a step"),
        (b"\nput a \xe4\n", "not UTF-8"),
    ],
)
def test_a_script_that_cannot_be_meant_is_refused(ctl, script, words):
    ran = ctl("kv", "txn", stdin=script)
    assert (ran.code, words in ran.err) == (2, True), ran


def test_the_json_of_the_first_release_is_there(ctl):
    for line in ("put p 1", "cas p 2 --expect 1", "del p"):
        data = ctl("kv", *line.split(), "--json").data
        assert data["prev"] is None
        assert (data["current"] is not None) == line.startswith("cas")
    ctl("kv", "put", "p", "old")
    assert ctl("kv", "put", "p", "new", "--prev", "--json").data["prev"]["value"] == "old"
    assert "was new" in ctl("kv", "del", "p", "--prev").out


def test_both_names_of_the_idempotency_key(ctl):
    for command in (["kv", "put", "k", "v"], ["propose", "x"]):
        assert "deduplicated" not in ctl(*command, "--key", command[0]).out
        assert "deduplicated" in ctl(*command, "--idempotency-key", command[0]).out


def test_reading_at_a_revision(ctl):
    revision = str(ctl("kv", "put", "r/1", "old", "--json").data["revision"])
    ctl("kv", "put", "r/1", "new")
    ctl("kv", "put", "r/2", "later")
    assert ctl("kv", "get", "r/1", "--rev", revision).out == "old"
    assert ctl("kv", "get", "r/2", "--rev", revision).code == 4
    assert ctl("kv", "range", "r/", "--rev", revision, "--keys-only").out == "r/1\n"
    assert ctl("kv", "get", "r/1", "--rev", "999999").code != 0


def test_propose_and_query_name_a_state_machine(ctl):
    machine = ["--state-machine", "kv", "--hex"]
    assert ctl("propose", *machine, kv.put("m", "1").hex()).code == 0
    assert (
        ctl("propose", *machine, "--stdin-lines", stdin=kv.put("m", "2").hex().encode()).code == 0
    )
    answer = ctl("query", *machine, kv.get("m").hex()).out.encode(errors="surrogateescape")
    assert kv.read_query(answer).kvs[0].value == b"2"
    assert "bank" in ctl("propose", "--state-machine", "bank", "x").err


# --- propose ----------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("options", "stdin"),
    [
        (["--hex"], b"61\r\n0x62\n"),
        (["--base64"], b"\xef\xbb\xbfYQ==\r\nYg=="),
        (["--text"], b"\xef\xbb\xbfa\r\nb\r\n"),
        (["--text"], "a\r\nb\r\n".encode("utf-16")),
        (["--text"], b"a\rb\r"),
    ],
)
def test_lines_are_decoded(ctl, options, stdin):
    assert ctl("propose", "--stdin-lines", "--inflight=1", *options, stdin=stdin).err == ""
    assert proposed(ctl, 2) == ["a", "b"]


def test_a_file_and_wrapped_input_are_decoded(ctl, tmp_path):
    (tmp_path / "file").write_text("6162\n63\n")
    ctl("propose", "--hex", "--file", str(tmp_path / "file"))
    ctl("propose", "--base64", "-", stdin=b"ZGVm\nZ2hp\n")
    assert proposed(ctl, 2) == ["abc", "defghi"]


def test_a_bad_line_ends_the_input_and_is_named(ctl):
    ran = ctl("propose", "--stdin-lines", "--hex", stdin=b"71\nxyz\n72\n")
    assert (ran.code, "line 2 is not hex" in ran.err, "1 proposals before" in ran.err) == (2, 1, 1)
    assert proposed(ctl, 1) == ["q"]


def test_a_carriage_return_stays_with_a_warning(ctl):
    ran = ctl("propose", "--stdin-lines", "--inflight=1", stdin=b"a\r\nb\r\n")
    assert ran.err.count("carriage return") == 1
    assert proposed(ctl, 2) == ["a\r", "b\r"]
    assert "line 2 is blank" in ctl("propose", "--stdin-lines", "--text", stdin=b"a\n\n").err


# --- any command ------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("line", "words"),
    [
        ("kv|txn|--then|get a", "standard input is not read"),
        ("kv|range|--limit|1|--limit|2", "only the last one counts"),
        ("kv|range|--count-only|--limit|1", "--limit and --keys-only are not used"),
        ("kv|del|b|--to|a", "the range is empty"),
        ("kv|del|b|--to|", "--to is empty"),
        ("kv|put|a|1|--key|", "--idempotency-key is empty"),
        ("propose|--stdin-lines|--count|2", "--count is not used"),
        ("propose|{n}|--count|1", "only replaced"),
        ("log|tail|--from|3|-n|1", "--last is not used"),
        ("log|tail|--decode|hex|--json", "--decode is not used"),
        ("config|show|heartbeat", "no setting starts with"),
        ("schema|status", "--socket is not used"),
    ],
)
def test_input_without_effect_gets_a_warning(ctl, line, words):
    ran = ctl(*line.split("|"), stdin=b"piped\n")
    assert ran.code == 0
    assert ran.err.startswith("raftctl: warning: ")
    assert words in ran.err


def test_a_real_pipe_and_an_unknown_variable_get_a_warning(node):
    ran = subprocess.run(
        [sys.executable, "-m", "raftctl", "--timeout=60s", "kv", "txn", "--then", "get a"],
        env=environment() | {"RAFTCTL_SOCKET": str(node.socket), "RAFTCTL_ENDPOINTS": "x"},
        input="put a 1\n",
        capture_output=True,
        text=True,
        check=True,
    )
    assert "standard input is not read" in ran.stderr
    assert "is it RAFTCTL_ENDPOINT?" in ran.stderr


def test_words_and_numbers_as_people_type_them(node, ctl):
    assert on(node, "--timeout", ".9m", "-o", "JSON", "loglevel", "set", "INFO").json["ok"]
    assert ctl("kv", "range", "--limit", " 1_000\r").code == 0
    assert "without a separator" in ctl("kv", "range", "--limit", "1,000").err
    assert ctl("log", "tail", "-n", "0").out == ""


# --- size -------------------------------------------------------------------------------------


def fill(node, prefix, count):
    with node.client(timeout=120) as client:
        for first in range(0, count, 500):
            client.kv.txn([], [kv.put(f"{prefix}{n:07}", "v") for n in range(first, first + 500)])


@pytest.mark.parametrize("count", [0, 1, 99, 100, 101, 200, 250])
def test_a_long_list_is_the_same_json_as_a_short_one(count, capsys):
    rows, items = output.Rows(), [{"n": n, "text": 'ä"'} for n in range(count)]
    for item in items:
        rows.extend([item])
    output.Output("json").result({"before": 1, "rows": rows, "after": 2})
    assert json.loads(capsys.readouterr().out)["data"] == {"before": 1, "rows": items, "after": 2}


@pytest.mark.long
def test_many_keys_are_listed_in_bounded_memory_and_deleted(node, ctl, monkeypatch, tmp_path):
    fill(node, "many/", 11_000)
    for form in ("table", "json", "ndjson"):
        with (tmp_path / form).open("w") as file, monkeypatch.context() as patch:
            patch.setattr(sys, "stdout", file)
            tracemalloc.start()
            code = run(
                ["-s", str(node.socket), "--timeout=60s", "-o", form, "kv", "range", "many/"]
            )
            peak = tracemalloc.get_traced_memory()[1]
            tracemalloc.stop()
        assert code == 0
        assert peak < 2 * 2**20, form
    assert len(json.loads((tmp_path / "json").read_text())["data"]["kvs"]) == 11_000
    assert len((tmp_path / "table").read_text().splitlines()) == 11_001
    assert ctl("kv", "del", "--prefix", "many/", "--atomic").code == 1
    assert ctl("kv", "del", "--prefix", "many/", "--json").data["deleted"] == 11_000
    assert ctl("kv", "range", "many/", "--count-only").out == "0\n"


def test_a_terminal_shows_the_progress_of_an_export(node, monkeypatch, capsys):
    fill(node, "export/", 1000)
    monkeypatch.setenv("TERM", "xterm")
    monkeypatch.setattr(progress_bar, "COUNT_SECONDS", 0)
    monkeypatch.setattr(sys.stderr, "isatty", lambda: True)
    assert run(["-s", str(node.socket), "--timeout=60s", "kv", "range", "export/"]) == 0
    out, err = capsys.readouterr()
    assert len(out.splitlines()) == 1001
    assert err.split("\r\x1b[K") == ["", "500 keys", "1,000 keys", ""]


# --- fencing ----------------------------------------------------------------------------------


def test_a_fenced_write_needs_its_lock(node, ctl, monkeypatch):
    assert "raftctl lock" in ctl("kv", "put", "f", "0", "--fenced").err
    start = ["-s", str(node.socket), "--timeout=60s", "kv"]
    writes = [["put", "f", "1"], ["cas", "f", "2", "--present"], ["del", "--prefix", "f"]]
    with node.client(timeout=60) as client:
        with client.lock("job", ttl=60) as lock:
            monkeypatch.setenv("RAFTCTL_LOCK_KEY", lock.fence.key.decode())
            monkeypatch.setenv("RAFTCTL_TOKEN", str(lock.token))
            assert [run([*start, *each, "--fenced"]) for each in writes] == [0, 0, 0]
        client.kv.put("f", "mine")
        assert [run([*start, *each, "--fenced"]) for each in writes] == [4, 4, 4]
        assert client.kv.get("f").value == b"mine"


@pytest.mark.parametrize(
    ("variables", "flags", "code"),
    [
        (["ENDPOINT", "SOCKET"], [], 2),
        (["ENDPOINT", "SOCKET"], ["-s"], 0),
        (["ENDPOINT"], ["-s"], 0),
        (["SOCKET"], ["--endpoint"], 3),
        (["ENDPOINT"], [], 3),
    ],
)
def test_a_flag_names_the_node_before_any_variable(node, monkeypatch, variables, flags, code):
    nobody = f"http://127.0.0.1:{free_port()}"
    values = {"ENDPOINT": nobody, "--endpoint": nobody, "SOCKET": node.socket, "-s": node.socket}
    for name in variables:
        monkeypatch.setenv(f"RAFTCTL_{name}", str(values[name]))
    words = [str(word) for flag in flags for word in (flag, values[flag])]
    assert run(["status", *words, "--timeout", "200ms" if code else "60s"]) == code
