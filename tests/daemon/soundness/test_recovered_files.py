"""A recovery deletes no snapshot that may be the last copy of acknowledged writes."""

import shutil

from raftd.snapshot.files import files_in
from tests.daemon.soundness.incident import Incident, value_in
from tests.harness.ctl import raftctl


def test_the_old_clusters_snapshots_are_set_aside():
    with Incident(suspects=()) as cluster, Incident(1, suspects=()) as other:
        cluster.start()
        cluster.lead(1)
        other.start()
        node = cluster[3]
        for one in (node, other[1]):
            raftctl("snapshot", "create", node=one)
        node.terminate()
        (own,), (foreign,) = files_in(node.data_dir), files_in(other[1].data_dir)
        cluster.put("balance", "only here")
        cluster.go_on_without_the_log(1, 2)
        node.variables["RAFTD_FAIL"] = "snapshot.received"
        node.start()
        node.wait()
        names = {f"{foreign.name}.former", "nightly.raftsnap", foreign.name}
        for name in names:
            shutil.copy(foreign if name == foreign.name else own, own.with_name(name))

        where = "--data-dir", node.data_dir
        report, plan = cluster.folder / "report", cluster.folder / "plan"
        raftctl("recover", "collect", *where, "--out", report)
        raftctl("recover", "plan", report, "--out", plan)
        done = raftctl("recover", "apply", plan, *where, "--yes")
        raftctl("recover", "verify", *where)

        assert names < {file.name for file in own.parent.iterdir()}
        assert not own.exists()
        done["snapshots_kept"].remove(f"{own}.former")
        done["snapshots_kept"].remove(f"{own.with_name(foreign.name)}.former")  # A copy of `own`.
        (kept,) = done["snapshots_kept"]
        assert value_in(kept) == b"only here"
