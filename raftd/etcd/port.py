"""The client port: one server for the protocols in which etcd's API is offered."""

from raftd.etcd.api import LIMITS, ClientPort
from raftd.service.service import Service
from raftd.state_machine.kv import KvMachine
from raftd.telemetry.logger import Log
from raftd.web.server import HttpServer


def etcd_server(service: Service, log: Log) -> HttpServer:
    """Return the server of the client port; it does not listen yet."""
    machine = service.member.applier.machine
    assert isinstance(machine, KvMachine)
    return HttpServer(ClientPort(service, machine).answer, LIMITS, log, service.member.security)
