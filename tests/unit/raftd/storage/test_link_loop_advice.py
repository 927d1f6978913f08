"""A loop of symbolic links is not blamed on the disk."""

import pytest

from raftd.storage.host_faults import explain


def test_the_advice_names_the_link(tmp_path):
    link = tmp_path / "snapshots"
    link.symlink_to(link)
    with pytest.raises(OSError, match="symbolic links") as failure:
        (link / "file").write_bytes(b"")
    fault = explain(failure.value)
    assert "loop" in fault.text
    assert "namei" in fault.advice
