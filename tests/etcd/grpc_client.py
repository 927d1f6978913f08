"""A blocking client of etcd's API over gRPC, on grpcio."""

import queue

import grpc
from google.protobuf.json_format import MessageToDict, ParseDict

from raftd.etcd.api import METHODS
from raftd.etcd.proto import etcd_pb2 as pb
from tests.harness.etcd import answered, asked

_WITHOUT_JSON = {
    "/grpc.health.v1.Health/Check": "health",
    "/grpc.health.v1.Health/Watch": "health/watch",
}
BY_PATH = {
    method.json_paths.split(" ")[0] or _WITHOUT_JSON[method.grpc_path]: method for method in METHODS
}
_RESPONSES = {
    "MemberList": pb.MemberListResponse,
    "Observe": pb.LeaderResponse,
}


def _response_of(method):
    if method.grpc_path in _WITHOUT_JSON:
        return pb.HealthCheckResponse
    name = method.grpc_path.rpartition("/")[2]
    return _RESPONSES.get(name) or getattr(pb, f"{name}Response", pb.HeaderResponse)


def plain(message):
    """Return a message as etcd's JSON has it."""
    return MessageToDict(message, preserving_proto_field_name=True)


class GrpcClient:
    """Calls methods by their paths in JSON, such as ``kv/put``; raises grpc.RpcError.

    Args:
        tls: The files of the CA, the client's certificate and its key; None: plaintext.
    """

    def __init__(self, address, tls=None, **options):
        options = {"max_receive_message_length": -1, "enable_http_proxy": 0, **options}
        listed = [(f"grpc.{name}", value) for name, value in options.items()]
        listed.append(("grpc.use_local_subchannel_pool", 1))  # A connection of its own.
        if tls is None:
            self.channel = grpc.insecure_channel(address, listed)
        else:
            ca, certificate, key = (file.read_bytes() for file in tls)
            credentials = grpc.ssl_channel_credentials(ca, key, certificate)
            self.channel = grpc.secure_channel(address, credentials, listed)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.close()

    def close(self):
        self.channel.close()

    def _stub(self, kind, path):
        method = BY_PATH[path]
        encode, decode = method.request.SerializeToString, _response_of(method).FromString
        return getattr(self.channel, kind)(method.grpc_path, encode, decode)

    def begin(self, path, timeout=30, metadata=(), **fields):
        """Begin a call with one request and one response; return its future."""
        request = BY_PATH[path].request(**fields)
        return self._stub("unary_unary", path).future(request, timeout, metadata)

    def call(self, path, timeout=30, metadata=(), **fields):
        """Make a call with one request, and return its response."""
        return self._stub("unary_unary", path)(BY_PATH[path].request(**fields), timeout, metadata)

    def stream(self, path, timeout=60, metadata=()):
        """Begin a call with many requests or responses."""
        return Stream(self._stub("stream_stream", path), BY_PATH[path].request, timeout, metadata)

    def post(self, path, body, timeout=30):
        """Make the call that a request in JSON asks for; return its first response as JSON."""
        request = ParseDict(body, BY_PATH[path].request())
        return plain(self._stub("unary_unary", path)(request, timeout))

    def ask(self, request, timeout=30):
        """Answer a request of the admin protocol, other than a watch."""
        path, body = asked(request)
        found = self.post(path, body, timeout)
        return answered(request, {"responses": [], **found} if path == "kv/txn" else found)

    def watch(self, request, timeout=60):
        """Yield the responses to a watch of the admin protocol, as JSON has them."""
        with self.stream("watch", timeout) as stream:
            stream.requests.put(ParseDict(asked(request)[1], pb.WatchRequest()))
            yield from map(plain, stream.responses)


class Stream:
    """An open call."""

    def __init__(self, stub, kind, timeout, metadata):
        self._kind, self.requests = kind, queue.SimpleQueue()
        self.responses = stub(iter(self.requests.get, None), timeout, metadata)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.responses.cancel()
        self.requests.put(None)

    def send(self, **fields):
        self.requests.put(self._kind(**fields))

    def next(self):
        return next(self.responses)
