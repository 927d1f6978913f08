"""The files for deployments: alert rules, Kubernetes manifests, and the compose file."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
import tomllib
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import pytest
import yaml

import raftd
from tests.daemon.test_web import Watched
from tests.harness.needs import needs
from tests.harness.processes import environment, wait_for
from tests.repo.tree import ROOT

DEPLOY = Path(raftd.__file__).parent / "deploy"
ALERTS = DEPLOY / "prometheus" / "alerts.yml"


def test_every_file_is_installed_with_the_wheel() -> None:
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())
    shared = project["tool"]["hatch"]["build"]["targets"]["wheel"]["shared-data"]
    files = {str(path.relative_to(ROOT)) for path in DEPLOY.rglob("*") if path.is_file()}
    assert files == {path for path in shared if path.startswith("raftd/deploy/")}


# --- alerts -----------------------------------------------------------------------------------


@needs("promtool")
def test_alerts_fire_on_the_metrics_of_a_real_cluster(tmp_path: Path) -> None:
    """Each test repeats one scrape of a real node for half an hour."""
    scrapes: dict[str, dict[str, str]] = {}

    def scrape(cluster: Watched, node: int) -> dict[str, str]:
        lines = cluster.web[node].get("/metrics")[1].decode().splitlines()
        pairs = (line.rsplit(" ", 1) for line in lines if not line.startswith("#"))
        return dict(pairs)

    with Watched(3) as cluster:
        cluster.start()
        wait_for(
            "a healthy cluster", lambda: cluster.web[1].metrics()[("raftd_health", "healthy")] == 1
        )
        scrapes[""] = healthy = scrape(cluster, 1)
        cluster[3].kill()
        wait_for(
            "a degraded cluster",
            lambda: cluster.web[1].metrics()[("raftd_health", "degraded")] == 1,
        )
        scrapes["RaftdToleratesNoFailure"] = scrape(cluster, 1)
        cluster[2].kill()
        wait_for("no quorum", lambda: cluster.web[1].status("/readyz") == 503)
        scrapes["RaftdServesNothing RaftdToleratesNoFailure"] = scrape(cluster, 1)
    with Watched(1, "--min-free-disk", "9999GiB") as cluster:
        cluster.start()
        wait_for("the alarm", lambda: cluster.web[1].status("/readyz") == 503)
        scrapes["RaftdRefusesWrites"] = scrape(cluster, 1)
    for alerts, changes in {
        "RaftdNodeDown": {"up": "0"},
        "RaftdDataDiffers": {'raftd_health_reason{cause="data_differs"}': "1"},
        "RaftdMemberFull": {'raftd_health_reason{cause="member_full"}': "1"},
        "RaftdCertificateEnds": {"raftd_tls_not_after_seconds": "86400"},
        "RaftdClockDiffers": {'raftd_peer_clock_ahead_seconds{peer="2"}': "-5"},
        "RaftdChangeUnfinished": {"raftd_joint": "1"},
        "RaftdSlowDisk": {
            'raftd_fsync_duration_seconds_bucket{le="0.1"}': "0",
            'raftd_fsync_duration_seconds_bucket{le="1.0"}': "0+10x60",
            'raftd_fsync_duration_seconds_bucket{le="+Inf"}': "0+10x60",
        },
    }.items():
        scrapes[alerts] = {"up": "1", **healthy, **changes}
    rules = yaml.safe_load(ALERTS.read_text())["groups"][0]["rules"]
    names = [rule["alert"] for rule in rules]
    assert {name for alerts in scrapes for name in alerts.split()} == set(names)
    tests = [_promtool_test(alerts.split(), samples, names) for alerts, samples in scrapes.items()]
    file = tmp_path / "test.yml"
    file.write_text(json.dumps({"rule_files": [str(ALERTS)], "tests": tests}))
    done = subprocess.run(
        ["promtool", "test", "rules", str(file)], capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stdout + done.stderr


def _promtool_test(
    firing: list[str], samples: Mapping[str, str], names: list[str]
) -> dict[str, Any]:
    """Return a test that requires exactly these alerts after half an hour."""
    label = 'job="raftd",instance="a:7080"'
    series = []
    for name, value in samples.items():
        metric, _, labels = name.partition("{")
        full = f"{metric}{{{label}{',' + labels if labels else '}'}"
        series.append({"series": full, "values": value if "x" in value else f"{value}+0x60"})
    return {
        "interval": "1m",
        "input_series": series,
        "promql_expr_test": [
            {
                "expr": f'count(ALERTS{{alertname="{name}",alertstate="firing"}}) or vector(0)',
                "eval_time": "30m",
                "exp_samples": [{"labels": "{}", "value": int(name in firing)}],
            }
            for name in names
        ],
    }


# --- containers -------------------------------------------------------------------------------


def settings_of(command: list[str], environ: Mapping[str, str], tmp_path: Path) -> dict[str, Any]:
    """Return the settings of a raftd that is started by a container's command."""
    program = tmp_path / "raftd"
    program.write_text(f'#!/bin/sh\nexec {sys.executable} -m raftd "$@" --print-config --json\n')
    program.chmod(0o755)
    image = {
        "RAFTD_DATA_DIR": "/data/node",
        "RAFTD_ADMIN_SOCKET": "/data/run/raftd.sock",
        "PATH": f"{tmp_path}:{os.environ['PATH']}",
    }
    done = subprocess.run(
        command,
        env={**environment(), **image, **environ},
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    found: dict[str, Any] = json.loads(done.stdout)
    return found


@pytest.mark.skipif(
    shutil.which("kubernetes-validate") is None,
    reason="kubernetes-validate is not installed (pip install kubernetes-validate)",
)
def test_the_manifests_fit_the_schemas_of_kubernetes() -> None:
    file = DEPLOY / "kubernetes" / "raftd.yaml"
    subprocess.run(["kubernetes-validate", "--strict", str(file)], check=True)


def test_the_manifests_of_kubernetes(tmp_path: Path) -> None:
    documents = list(yaml.safe_load_all((DEPLOY / "kubernetes" / "raftd.yaml").read_text()))
    service, budget, stateful = documents
    assert [one["kind"] for one in documents] == ["Service", "PodDisruptionBudget", "StatefulSet"]
    spec = stateful["spec"]["template"]["spec"]
    (container,) = spec["containers"]
    labels = stateful["spec"]["template"]["metadata"]["labels"]
    assert service["spec"]["selector"] == budget["spec"]["selector"]["matchLabels"] == labels
    mounts = {mount["mountPath"] for mount in container["volumeMounts"]}
    ports = {port["name"]: port["containerPort"] for port in container["ports"]}
    (tmp_path / "raftd-1").write_text("6\n")  # It has lost its volume, and with it its id.
    for pod, node in ((0, 1), (1, 6), (3, 4)):
        script = container["args"][0].replace("/tls/$", f"{tmp_path}/$")
        command = [*container["command"], script]
        # As Kubernetes sets it for the Service.
        environ = {"HOSTNAME": f"raftd-{pod}", "RAFTD_PORT": "tcp://10.0.0.9:7001"}
        found = settings_of(command, environ, tmp_path)
        assert found["node"]["id"] == node
        assert bool(found["cluster"]["peers"]) == (node <= 3)
        assert bool(found["cluster"]["join"]) == (node > 3)
        assert found["listen"]["advertise"] == f"raftd-{pod}.raftd:{ports['peers']}"
        assert found["http"]["listen"].endswith(f":{ports['http']}")
        assert found["tls"]["key"] == f"/tls/node-{node}.key"
    assert mounts == {"/data", "/tls"}


def test_the_compose_file(tmp_path: Path) -> None:
    services = yaml.safe_load((DEPLOY / "container" / "compose.yaml").read_text())["services"]
    for name, service in services.items():
        found = settings_of(["raftd", *service["command"]], service["environment"], tmp_path)
        own = found["cluster"]["peers"][str(found["node"]["id"])]
        assert own == found["listen"]["advertise"] == f"{name}:7001"
        assert service["read_only"]
