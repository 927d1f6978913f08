"""The API of etcd 3 on the client port: one implementation, and two protocols in front of it.

proto/       etcd's messages
errors.py    etcd's errors, and the conversion of the node's
call.py      one call: its rights, its turns on the event loop, its requests to the node
commands.py  etcd's requests as commands of ``kv``
keys.py, leases.py, watches.py, locks.py, cluster.py  the services
api.py       the table of all methods and their paths
codec.py     the messages in JSON
pages.py     version, probes and metrics
gateway.py   JSON over HTTP/1.1
authority.py  masks the authority of etcd's Go client 3.5.0, which HTTP/2 would reject
http2.py     a connection of HTTP/2: its limits, its turns and its end
grpc.py      gRPC on its streams
port.py      the server with both
"""
