"""The files for deployments: alert rules, Kubernetes manifests, and the compose file."""

from __future__ import annotations

import json
import os
import re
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
from raftctl.commands.tls_authority import describe
from raftctl.ports import free_port
from tests.daemon.process.watched import Watched
from tests.harness.needs import needs
from tests.harness.processes import DEADLINE, environment, running_cluster, wait_for
from tests.repo.tree import ROOT

DEPLOY = Path(raftd.__file__).parent / "deploy"
PATH = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
ALERTS = DEPLOY / "prometheus" / "alerts.yml"


def test_every_file_is_installed_with_the_wheel() -> None:
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())
    shared = project["tool"]["hatch"]["build"]["targets"]["wheel"]["shared-data"]
    found = [path for path in DEPLOY.rglob("*") if "__pycache__" not in path.parts]
    files = {str(path.relative_to(ROOT)) for path in found if path.is_file()}
    assert files == {path for path in shared if path.startswith("raftd/deploy/")}


# --- alerts -----------------------------------------------------------------------------------


def test_every_alert_links_to_its_section_of_the_manual() -> None:
    page = ROOT / "man/raftd-troubleshooting.7.md"
    rows = re.findall(r"^\| (`Raftd.*) \| \[.*\]\((#.*)\) \|$", page.read_text(), re.MULTILINE)
    listed = {name: anchor for names, anchor in rows for name in re.findall(r"\w+", names)}
    rules = yaml.safe_load(ALERTS.read_text())["groups"][0]["rules"]
    assert {rule["alert"]: rule["annotations"]["runbook_url"] for rule in rules} == {
        name: f"file:///opt/raftd/share/doc/raftd/{page.name}{anchor}"
        for name, anchor in listed.items()
    }


@pytest.mark.long
@needs("promtool")
def test_alerts_fire_on_the_metrics_of_a_real_cluster(tmp_path: Path) -> None:
    """Each test repeats one scrape of a real node for half an hour."""
    scrapes: dict[str, dict[str, str]] = {}

    def scrape(cluster: Watched, node: int) -> dict[str, str]:
        lines = cluster.web[node].get("/metrics")[1].decode().splitlines()
        pairs = (line.rsplit(" ", 1) for line in lines if not line.startswith("#"))
        return dict(pairs)

    with Watched(3) as cluster:
        cluster[1].start()
        wait_for("the start", lambda: '"serving"' in cluster[1].log_path.read_text())
        first_start = scrape(cluster, 1)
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
    with Watched(3) as cluster:
        cluster.start()
        with cluster[1].client(DEADLINE) as client:
            client.member_remove(3)
        wait_for("the removal", lambda: cluster[3].status().role == "removed")
        scrapes["RaftdNotAMember"] = scrape(cluster, 3)
    with Watched(1, "--min-free-disk", "9999GiB") as cluster:
        cluster.start()
        wait_for("the alarm", lambda: cluster.web[1].status("/readyz") == 503)
        scrapes["RaftdRefusesWrites"] = scrape(cluster, 1)
    for alerts, changes in {
        "RaftdNodeDown": {"up": "0"},
        "RaftdDataDiffers": {'raftd_health_reason{cause="data_differs"}': "1"},
        "RaftdMemberLags": {'raftd_health_reason{cause="link_down"}': "1"},
        "RaftdSettingsInvalid": {"raftd_settings_invalid": "1"},
        "RaftdCodeMissing": {'raftd_health_reason{cause="code_missing"}': "1"},
        "RaftdMemberFull": {'raftd_health_reason{cause="member_full"}': "1"},
        "RaftdCertificateEnds": {"raftd_tls_renewal_due": "1"},
        "RaftdDamagedFrames": {"raftd_damaged_frames_total": "0+1x60"},
        "RaftdStateNearLimit": {"raftd_snapshot_bytes": str(49 * 2**30)},
        "RaftdClockDiffers": {'raftd_peer_clock_ahead_seconds{peer="2"}': "-5"},
        "RaftdChangeUnfinished": {"raftd_joint": "1"},
        "RaftdSlowDisk": {
            'raftd_fsync_duration_seconds_bucket{le="0.1"}': "0",
            'raftd_fsync_duration_seconds_bucket{le="1.0"}': "0+10x60",
            'raftd_fsync_duration_seconds_bucket{le="+Inf"}': "0+10x60",
        },
    }.items():
        scrapes[alerts] = {"up": "1", **healthy, **changes}
    outvoted = {'raftd_health_reason{cause="outvoted"}': "1", "raftd_failure_tolerance": "0"}
    scrapes["RaftdOutvoted"] = healthy | outvoted
    scrapes["RaftdMemberUnreachable"] = healthy | {
        'raftd_health_reason{cause="member_unreachable"}': "1"
    }
    incomplete = healthy | {'raftd_health_reason{cause="log_incomplete"}': "1"}
    unhealthy = incomplete | {'raftd_health{state="unhealthy"}': "1"}
    cases = [
        *scrapes.items(),
        ("RaftdServesNothing RaftdToleratesNoFailure", first_start),
        ("", incomplete),
        ("RaftdServesNothing", unhealthy),
        ("RaftdMemberLags", unhealthy | {'raftd_health_reason{cause="catching_up"}': "1"}),
    ]
    rules = yaml.safe_load(ALERTS.read_text())["groups"][0]["rules"]
    names = [rule["alert"] for rule in rules]
    assert {name for alerts in scrapes for name in alerts.split()} == set(names)
    tests = [_promtool_test(alerts.split(), samples, names) for alerts, samples in cases]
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
        "PATH": f"{tmp_path}:{PATH}",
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
@pytest.mark.parametrize("name", ["raftd.yaml", "app.yaml"])
def test_the_manifests_fit_the_schemas_of_kubernetes(name: str) -> None:
    subprocess.run(["kubernetes-validate", "--strict", DEPLOY / "kubernetes" / name], check=True)


def shell(script: str, folder: Path) -> None:
    environ = environment() | {"PATH": PATH}
    subprocess.run(["sh", "-ec", script], cwd=folder, env=environ, check=True)


@pytest.mark.long
def test_the_manifests_of_kubernetes(tmp_path: Path) -> None:
    text = (DEPLOY / "kubernetes" / "raftd.yaml").read_text()
    members, clients, budget, stateful = yaml.safe_load_all(text)
    template = stateful["spec"]["template"]
    (container,) = template["spec"]["containers"]
    labels = template["metadata"]["labels"]
    assert members["spec"]["selector"] == clients["spec"]["selector"] == labels
    assert budget["spec"]["selector"]["matchLabels"] == labels
    ports = {port["name"]: port["containerPort"] for port in container["ports"]}
    assert [port["port"] for port in clients["spec"]["ports"]] == [ports["clients"]]
    # No mount shows the whole secret, which has the keys of all nodes.
    mounts = [each for each in container["volumeMounts"] if each["name"] == "tls"]
    assert [each["subPathExpr"] for each in mounts] == ["$(POD_NAME).crt", "$(POD_NAME).key"]
    recipe = text[text.index("#   raftctl tls init") : text.index("#   kubectl")]
    shell(recipe.replace("#   ", ""), tmp_path)
    # raftd-1 has lost its volume, and with it its id.
    shell("raftctl tls issue 6 --host raftd-1.raftd; cp tls/node-6.crt pods/raftd-1.crt", tmp_path)
    app = yaml.safe_load((DEPLOY / "kubernetes" / "app.yaml").read_text())
    variables = app["spec"]["template"]["spec"]["containers"][0]["env"]
    url = f"https://{clients['metadata']['name']}:{ports['clients']}"
    assert {"name": "RAFTCTL_ENDPOINT", "value": url} in variables
    assert clients["metadata"]["name"] in describe(tmp_path / "pods" / "raftd-0.crt").hosts
    for pod, node in ((0, 1), (1, 6)):
        own = tmp_path / "pods" / f"raftd-{pod}.crt"
        command = [*container["command"], container["args"][0].replace("/tls/node.crt", str(own))]
        # As Kubernetes sets them for the Services.
        environ = {"RAFTD_PORT": "tcp://10.0.0.9:7001", "RAFTD_CLIENT_PORT_2379_TCP": "tcp://a:1"}
        found = settings_of(command, environ | {"HOSTNAME": f"raftd-{pod}"}, tmp_path)
        assert found["node"]["id"] == node
        assert bool(found["cluster"]["peers"]) == (node <= 3)
        assert bool(found["cluster"]["join"]) == (node > 3)
        assert found["listen"]["advertise"] == f"raftd-{pod}.raftd:{ports['peers']}"
        assert f"raftd-{pod}.raftd" in describe(own).hosts
        assert found["http"]["listen"].endswith(f":{ports['http']}")
        assert found["client"]["listen"].endswith(f":{ports['clients']}")


def test_the_compose_file(tmp_path: Path) -> None:
    """Its certificates are made by its own script, and its application runs against a node."""
    services = yaml.safe_load((DEPLOY / "container" / "compose.yaml").read_text())["services"]
    (script,), app = services.pop("certificates")["command"], services.pop("app")
    script = script.replace("$$", "$").replace("cd /certificates", "").replace("chown", "true")
    shell(script, tmp_path)
    for name, service in services.items():
        found = settings_of(["raftd", *service["command"]], service["environment"], tmp_path)
        node_id = found["node"]["id"]
        assert found["cluster"]["peers"][str(node_id)] == f"{name}:7001"
        assert found["listen"]["advertise"] == f"{name}:7001"
        assert f"https://{name}:2379" in app["environment"]["RAFTCTL_ENDPOINT"].split(",")
        assert service["read_only"]
        needed = [found["client"]["ca"], *(found["tls"][key] for key in ("ca", "cert", "key"))]
        assert {f"/tls/{file.name}" for file in (tmp_path / str(node_id)).iterdir()} == set(needed)
    port, own = free_port(), tmp_path / "1"
    options = [f"--tls-ca={own}/ca.crt", f"--client-ca={own}/client-ca.crt"]
    options += [f"--tls-cert={own}/node-1.crt", f"--tls-key={own}/node-1.key"]
    environ = {
        name: value.replace("/tls", f"{tmp_path}/app") for name, value in app["environment"].items()
    }
    environ = environment() | environ | {"RAFTCTL_ENDPOINT": f"https://localhost:{port}"}
    command = [sys.executable, DEPLOY / "example" / "worker.py"]
    with running_cluster(1, *options, f"--client-listen=127.0.0.1:{port}") as cluster:
        with subprocess.Popen(command, env=environ, stdout=subprocess.PIPE, text=True) as worker:
            first = worker.stdout.readline()
            worker.terminate()
        assert (first, worker.returncode) == ("counted to 1\n", 0)
        with cluster.client(timeout=60) as client:
            assert client.holder("orders/worker") is None


def test_no_image_comes_from_a_public_registry() -> None:
    texts = [path.read_text() for path in DEPLOY.rglob("*.yaml")]
    assert {name for text in texts for name in re.findall(r"image: (.*)", text)} == {
        "localhost/raftd"
    }


def test_commands_for_kubectl_exec_ask_no_question() -> None:
    """Without a terminal, raftctl refuses what it would otherwise ask about."""
    text = (DEPLOY / "kubernetes" / "raftd.yaml").read_text()
    commands = re.findall(r"raftctl member (?:remove|replace) .*", text)
    assert commands
    assert all(command.endswith(" --yes") for command in commands)
