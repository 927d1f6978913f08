"""The recorded data of earlier releases, unpacked for today's code."""

import json
import os
import tarfile

from tests.harness.archives import extract
from tests.harness.processes import Cluster, environment
from tests.releases import RECORDED
from tests.releases.programs.contents import contents
from tests.releases.programs.nodes import plug_in


def cases(release):
    """Return the names of the recorded cases, and for each what the release reported."""
    reports = sorted((RECORDED / release / "data").glob("*.json"))
    return {path.stem: json.loads(path.read_text()) for path in reports}


def unpack(release, case, folder):
    """Unpack ``folder/ID``, and ``folder/backup`` if the case has one; return its report."""
    data = RECORDED / release / "data"
    with tarfile.open(data / f"{case}.tar.xz") as files:
        extract(files, folder)
    return json.loads((data / f"{case}.json").read_text())


def example(release, name):
    return (RECORDED / release / "examples" / f"{name}.py.txt").read_text()


def write_examples(release, folder):
    """Write all programs of a release into a folder, where they can import each other."""
    for path in (RECORDED / release / "examples").glob("*.py.txt"):
        (folder / path.stem).write_text(path.read_text())


def offer_bank(release, cluster):
    """Let the nodes find the state machine of that release's manual; return the variables."""
    folder = cluster.folder / "plug-in"
    plug_in(folder, example(release, "bank"))
    variables = {"PYTHONPATH": f"{folder}{os.pathsep}{environment()['PYTHONPATH']}"}
    for node in cluster.nodes.values():
        node.variables |= variables
    return variables


def recorded_cluster(release, case, *options):
    """Return a cluster that is not started, on the data of a case, and the report of the case."""
    report = cases(release)[case]
    cluster = Cluster(len(report["ids"]), "--state-machine", report["machine"], *options)
    unpack(release, case, cluster.folder)
    if report["machine"] == "bank":
        offer_bank(release, cluster)
    return cluster, report


def read_back(node, report):
    """Return what a node holds, to be compared with ``report["contents"]``."""
    with node.client(30) as client:
        return contents(client, report["machine"], **report["reading"])
