"""Certificates issued by raftctl, and the options that make a node use them."""

from __future__ import annotations

from pathlib import Path

from tests.harness.ctl import run_ctl


def make_certificates(folder: Path, *ids: int, cluster: str = "blue") -> None:
    if not (folder / "ca.crt").exists():
        assert run_ctl("tls", "init", "--cluster", cluster, "--dir", str(folder)).code == 0
    names = [str(node_id) for node_id in ids]
    assert run_ctl("tls", "issue", *names, "--dir", str(folder), "--renew").code == 0


def arguments(folder: Path, node_id: int) -> list[str]:
    return [
        "--tls-cert", str(folder / f"node-{node_id}.crt"),
        "--tls-key", str(folder / f"node-{node_id}.key"),
        "--tls-ca", str(folder / "ca.crt"),
    ]  # fmt: skip
