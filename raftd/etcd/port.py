"""The client port: one server for the protocols in which etcd's API is offered."""

from dataclasses import replace
from functools import partial
from typing import Final

from raftd.etcd.call import Backend
from raftd.etcd.errors import STOPPED, EtcdError
from raftd.etcd.gateway import Gateway, no_place
from raftd.service.remote import STALL_SECONDS
from raftd.service.service import Service
from raftd.state_machine.kv import KvMachine
from raftd.telemetry.logger import Log
from raftd.web.server import HTTP1, HTTP2, Http1, HttpServer, Limits
from raftwire.limits import MIB

LIMITS: Final = Limits(body_bytes=6 * MIB, idle=300.0, grace=2.0, stall=STALL_SECONDS, write=30.0)
"""A body can hold the largest proposal that can be configured, in base64. A slow reader behind a
proxy opens its window only once in many seconds."""

_HELD_LEAST: Final = 32 * MIB
"""Under a memory limit, requests and answers in flight get an eighth of it, but at least this."""


def etcd_server(service: Service, log: Log) -> HttpServer:
    """Return the server of the client port; it does not listen yet."""
    # Not for a node without this port, and not at the first client: by then pip may have replaced
    # the package, whose modules would not fit those that are loaded.
    from raftd.etcd.grpc import GrpcConnection

    machine = service.member.applier.hosted["kv"].machine
    assert isinstance(machine, KvMachine)
    backend = Backend(service, machine)

    limits = LIMITS
    if (memory := service.capacity.memory) is not None:
        limits = replace(limits, held_bytes=min(limits.held_bytes, max(memory // 8, _HELD_LEAST)))
    member, gateway = service.member, Gateway(backend)
    server = HttpServer(
        gateway.answer,
        limits,
        log,
        member.security,
        member.config.admits_plaintext,
        capacity=service.capacity,
        no_place=no_place,
    )
    server.protocols[HTTP1] = partial(
        Http1, gateway.answer, log, too_large=gateway.too_large, malformed=service.malformed.note
    )
    server.protocols[HTTP2] = partial(GrpcConnection, backend)
    server.on_listen.append(service.availability.start)
    server.on_close += [
        service.availability.close,
        lambda: backend.end_waiting(EtcdError(*STOPPED)),
    ]
    return server
