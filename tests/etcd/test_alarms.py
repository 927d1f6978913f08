"""A full disk, as etcd's clients see it."""

from tests.etcd.servers import b64, running_raftd
from tests.harness.processes import wait_for

NO_SPACE = "etcdserver: mvcc: database space exceeded"


def test_without_space_there_is_an_alarm_and_clients_can_still_be_denied():
    with running_raftd(1, "--min-free-disk", "1000000GiB") as cluster:
        port = cluster.ports[1]
        wait_for("the alarm", lambda: "alarms" in port.post("maintenance/alarm", {}))
        assert port.post("maintenance/alarm", {})["alarms"] == [
            {"memberID": "1", "alarm": "NOSPACE"}
        ]
        assert "alarms" not in port.post("maintenance/alarm", {"alarm": "CORRUPT"})
        assert port.post("maintenance/status", {})["errors"] == ["memberID:1 alarm:NOSPACE"]
        assert port.post("maintenance/alarm", {"action": "DEACTIVATE"})["code"] == 12
        assert port.post("kv/put", {"key": b64("k")})["message"] == NO_SPACE
        assert "header" in port.post("kv/deleterange", {"key": b64("k")})
        with cluster.client(timeout=30) as client:
            assert client.kv.deny("stolen").denied == ["stolen"]
