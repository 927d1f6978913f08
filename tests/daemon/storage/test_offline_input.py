"""Files and options of the offline commands, as people save and type them."""

import json

import pytest

from tests.harness.ctl import raftctl, run_ctl
from tests.harness.processes import running_cluster


@pytest.fixture(scope="module")
def data_dir():
    with running_cluster(1) as cluster:
        assert cluster[1].terminate() == 0
        yield cluster[1].data_dir


@pytest.fixture(scope="module")
def collected(data_dir):
    """The whole JSON answer of `recover collect`."""
    return run_ctl("recover", "collect", "--data-dir", str(data_dir), "--json")


def test_a_report_is_read_however_it_was_saved(collected, tmp_path):
    report, file = collected.data["report"], tmp_path / "report"
    edited = json.dumps(json.loads(report), indent=2).replace("\n", "\r\n")
    for saved in (edited.encode("utf-8-sig"), report.encode("utf-16"), collected.out.encode()):
        file.write_bytes(saved)
        plan = raftctl("recover", "plan", file, "--force")
        assert plan["digest"] == collected.data["digest"]


def test_a_bad_report_is_not_blamed_on_the_survivor(collected, tmp_path):
    report, file = collected.data["report"], tmp_path / "report"
    for text, status in (("", 4), (report[:50], 9), (report.replace('"vote": 1', '"vote": 2'), 9)):
        file.write_text(text)
        message = raftctl("recover", "plan", file, expect=status)["message"]
        assert "recover collect" in message
        assert "remove it" not in message


def test_the_id_must_be_that_of_the_data(data_dir):
    error = raftctl("offline", "info", "--data-dir", data_dir, "--id", "2", expect=4)
    assert "node 1, but --id is 2" in error["message"]
    ran = run_ctl("offline", "info", "--data-dir", str(data_dir), "--id", "1", "--json")
    assert (ran.code, ran.err) == (0, "")
    assert ran.data["log_time_ms"] > 0


def test_a_snapshot_that_is_no_regular_file_is_refused():
    error = raftctl("snapshot", "inspect", "/dev/null", expect=1)
    assert "not a regular file" in error["message"]
