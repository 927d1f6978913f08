"""Outputs with one record on a line keep that form when a reason has several lines."""

import json

import pytest

from tests.daemon.soundness.incident import Incident, fetch, logged
from tests.harness.ctl import on
from tests.harness.processes import wait_for


@pytest.fixture(scope="module")
def cluster():
    with Incident(suspects=()) as cluster:
        cluster[1].start()
        wait_for("the refusal of clients", lambda: logged(cluster[1], "clients turned away"))
        yield cluster


def test_the_readiness_probe_has_a_line_for_each_reason(cluster):
    lines = fetch(cluster.metrics_ports[1], "/readyz")[1].splitlines()
    assert "; missing: 3 (" in lines[0]
    assert len(lines) == len(cluster[1].status().health.reasons)


def test_the_reason_of_etcds_probe_is_one_line(cluster):
    assert "; missing: 3 (" in json.loads(fetch(cluster.client_ports[1], "/health")[1])["reason"]


def test_an_event_shows_no_escaped_line_break(cluster):
    assert "; missing: 3 (" in on(cluster[1], "events").out
