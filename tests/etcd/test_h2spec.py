"""h2spec, the conformance suite for HTTP/2, against the client port. It needs `h2spec` on PATH."""

import shutil
import subprocess
from xml.etree import ElementTree

import pytest

from tests.etcd.servers import running_raftd

DEVIATIONS = {
    # Without TLS, anything but the preface is HTTP/1.1. The client gets status 400.
    ("http2/3.5", "Sends invalid connection preface"),
    # h2spec follows RFC 7540. RFC 9113, 5.1 lets a server discard frames of closed streams.
    ("http2/5.1", "closed: Sends a DATA frame after sending RST_STREAM frame"),
    ("http2/5.1", "closed: Sends a HEADERS frame after sending RST_STREAM frame"),
    ("http2/5.1", "closed: Sends a DATA frame"),
    ("http2/5.1", "closed: Sends a HEADERS frame"),
    # libnghttp2 cannot tell such a stream from a closed one, and discards its frames too.
    ("http2/5.1.1", "Sends stream identifier that is numerically smaller than previous"),
    # It does not read PRIORITY frames, which RFC 9113 deprecates.
    ("http2/5.3.1", "Sends PRIORITY frame that depend on itself"),
    ("http2/6.3", "Sends a PRIORITY frame with 0x0 stream identifier"),
    # It treats this stream error as one of the connection, as RFC 9113, 5.4.1 allows.
    (
        "http2/6.9.1",
        "Sends multiple WINDOW_UPDATE frames increasing the flow control window to above 2^31-1"
        " on a stream",
    ),
}

# If the answer is faster than h2spec's next frame, the stream is closed and not half closed.
# test_http2.py sends both frames at once.
RACES = {
    ("http2/5.1", "half closed (remote): Sends a DATA frame"),
    ("http2/5.1", "half closed (remote): Sends a HEADERS frame"),
    (
        "http2/6.1",
        'Sends a DATA frame on the stream that is not in "open" or "half-closed (local)" state',
    ),
}


@pytest.mark.long
@pytest.mark.skipif(shutil.which("h2spec") is None, reason="h2spec is not installed")
def test_h2spec_finds_only_the_known_deviations(tmp_path):
    report = tmp_path / "report.xml"
    with running_raftd() as cluster:
        address = ["--host", "127.0.0.1", "--port", str(cluster.ports[1].number)]
        command = ["h2spec", *address, "--strict", "--timeout", "5", "--junit-report", report]
        subprocess.run(command, capture_output=True, check=False)
    cases = list(ElementTree.parse(report).iter("testcase"))
    assert len(cases) > 140
    failed = {(case.get("package"), case.get("classname")) for case in cases if len(case)}
    assert failed - RACES == DEVIATIONS
