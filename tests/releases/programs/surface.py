"""Writes the public surface of the release that runs this to ``FOLDER/surface.json``.

python surface.py FOLDER PORT PORT PORT PORT

Each section maps a name to what must stay the same about it, or to null.
"""

import http.client
import importlib
import json
import re
import ssl
import sys
from pathlib import Path

import click

import raftctl.cli
import raftd.cli

import nodes  # isort: skip
from python_surface import python_surface  # isort: skip

PAGES = ["/", "/livez", "/metrics", "/readyz", "/status", "/status.json"]
ETCD_CALLS = """
    cluster/member/list kv/compaction kv/deleterange kv/lease/leases kv/lease/revoke
    kv/lease/timetolive kv/put kv/range kv/txn lease/grant lease/keepalive lease/leases lease/revoke
    lease/timetolive maintenance/alarm maintenance/status watch
"""
ETCD_PAGES = [f"/{v}/{call}" for v in ("v3", "v3beta", "v3alpha") for call in ETCD_CALLS.split()]


def flags():
    found = {}

    def walk(command, path, parent):
        context = click.Context(command, parent, **command.context_settings)
        found[path] = None
        for parameter in command.get_params(context):
            for flag in (*parameter.opts, *parameter.secondary_opts):
                # The global options are listed for raftctl itself and for one command.
                is_global = f"raftctl {flag}" in found and path not in ("raftd", "raftctl status")
                if flag.startswith("-") and not is_global:
                    found[f"{path} {flag}"] = "switch" if parameter.is_flag else "value"
                    choices = getattr(parameter.type, "choices", ())
                    found.update(dict.fromkeys(f"{path} {flag} {choice}" for choice in choices))
        for name in command.list_commands(context) if isinstance(command, click.Group) else ():
            walk(command.get_command(context, name), f"{path} {name}", context)

    walk(raftd.cli.main, "raftd", None)
    walk(raftctl.cli.cli, "raftctl", None)
    return found


def settings():
    """Return the keys of the settings file with their defaults, and the variables."""
    daemon = [nodes.BIN / "raftd", "--id", "1", "--data-dir", "/var/lib/raftd/1"]
    given = ["--peers", "1=127.0.0.1:7001", "--admin-socket", "/run/raftd/1.sock"]
    printed = json.loads(nodes.output(*daemon, *given, "--print-config", "--json"))
    found = {f"{part}.{key}": value for part in printed for key, value in printed[part].items()}
    texts = nodes.output(*daemon, "--help") + nodes.raftctl("--help")
    return found | dict.fromkeys(sorted(re.findall(r"\bRAFT(?:D|CTL)_[A-Z_]+", texts)))


def json_fields():
    """Return the fields in the schemas of raftctl's answers, with their types."""

    schemas = json.loads(nodes.raftctl("schema"))
    found = {}

    def walk(schema, path, within):
        if not isinstance(schema, dict):
            return
        name = schema.get("$ref", "").rpartition("/")[2]
        if name == "Envelope":  # The same in every answer, so it is listed once.
            walk(schemas["$defs"][name], "every command: json", within)
        elif name and within.count(name) < 2:
            walk(schemas["$defs"][name], path, (*within, name))
        for choice in (
            *schema.get("anyOf", ()),
            *schema.get("oneOf", ()),
            *schema.get("allOf", ()),
        ):
            walk(choice, path, within)
        if isinstance(schema.get("type"), str) and schema["type"] != "null" and path in found:
            found[path] = sorted({*found[path], schema["type"]})
        for key, inner in schema.get("properties", {}).items():
            found.setdefault(f"{path}.{key}", [])
            walk(inner, f"{path}.{key}", within)
        for inner in (schema.get("items"), schema.get("additionalProperties")):
            if isinstance(inner, dict):
                found.setdefault(f"{path}[]", [])
                walk(inner, f"{path}[]", within)

    for command, forms in schemas["commands"].items():
        for form, schema in forms.items():
            walk(schema, f"{command}: {form}", ())
    return found


def protobuf():
    """Return the name and type of each field number, and the name of each value of an enum."""
    found = {}

    def walk(holder, messages):
        for enum in holder.enum_types_by_name.values():
            found.update({f"{enum.full_name} {one.number}": one.name for one in enum.values})
        for message in messages.values():
            for field in message.fields:
                kind = field.message_type or field.enum_type
                text = f"{field.name} {kind.name if kind else field.type}"
                found[f"{message.full_name} {field.number}"] = text + "[]" * field.is_repeated
            walk(message, message.nested_types_by_name)

    for name in ("raft.eraftpb", "raftwire.admin", "raftwire.kv", "raftwire.peer"):
        file = importlib.import_module(name.replace(".", ".proto.") + "_pb2").DESCRIPTOR
        walk(file, file.message_types_by_name)
    return found


def _fields(value, path):
    if isinstance(value, dict):
        for key, inner in value.items():
            yield f"{path}.{key}"
            if key not in ("fields", "counters", "details"):
                yield from _fields(inner, f"{path}.{key}")
    elif isinstance(value, list):
        for inner in value:
            yield from _fields(inner, f"{path}[]")


def _ask(connection, method, path):
    try:
        connection.request(method, path, b"{}" if method == "POST" else None)
        answer = connection.getresponse()
        # An unknown lease is a 404 too, and a watch does not end.
        body = b"" if path.endswith("watch") else answer.read()
        return answer.status not in (404, 501) or b"lease not found" in body, body
    finally:
        connection.close()


def running(folder, web, port, *peer_ports):
    """Return the metrics, routes and fields of /status.json of a leader with a follower and TLS."""
    tls = folder / "tls"
    nodes.raftctl("-q", "tls", "init", "--cluster", "blue", "--dir", tls)
    nodes.raftctl("-q", "tls", "issue", 1, 2, 9, "--host", "127.0.0.1", "--dir", tls)
    nodes.raftctl("-q", "tls", "revoke", tls / "node-9.crt", "--yes", "--dir", tls)
    first = ["--metrics-listen", f"127.0.0.1:{web}"]
    has_port = "raftd --client-listen" in flags()
    if has_port:
        nodes.raftctl("-q", "tls", "issue-client", "app", "--read-write", "--dir", tls)
        first += ["--client-listen", f"127.0.0.1:{port}", "--client-ca", tls / "client-ca.crt"]
    shared = ["--tls-ca", tls / "ca.crt", "--tls-crl", next(tls.glob("*crl*"))]
    address = {n: f"127.0.0.1:{one}" for n, one in enumerate(peer_ports, 1)}.get
    with nodes.Nodes(folder / "nodes", "kv", 2, *shared, address=address) as cluster:
        for node_id, more in ((1, first), (2, [])):
            own = [tls / f"node-{node_id}.{suffix}" for suffix in ("crt", "key")]
            cluster.start(node_id, more=["--tls-cert", own[0], "--tls-key", own[1], *more])
        cluster.lead()
        with cluster.client() as client:
            client.kv.put("a", "1")
            client.snapshot_create()
            client.wait("healthy")
            nodes.wait_for("a round trip", lambda: client.status().peers[0].rtt_us)
            text = client.metrics()
        pages = {p: _ask(http.client.HTTPConnection("127.0.0.1", web), "GET", p) for p in PAGES}
        routes = [f"metrics port: {path}" for path, (served, _) in pages.items() if served]
        routes += _fields(json.loads(pages["/status.json"][1]), "/status.json: ")
        if has_port:
            context = ssl.create_default_context(cafile=tls / "ca.crt")
            context.load_cert_chain(tls / "client-app.crt", tls / "client-app.key")
            for path in ("/health", "/version", *ETCD_PAGES):
                connection = http.client.HTTPSConnection("127.0.0.1", port, context=context)
                if _ask(connection, "POST" if path in ETCD_PAGES else "GET", path)[0]:
                    routes.append(f"client port: {path}")
    metrics = dict(re.findall(r"(?m)^# TYPE (\w+) (\w+)", text))
    for name, labels in re.findall(r"(?m)^(\w+)\{(.*)\}", text):
        metrics |= dict.fromkeys(f"{name}{{{label}}}" for label in re.findall(r'(\w+)="', labels))
    return {"metrics": metrics, "routes": dict.fromkeys(sorted({*routes}))}


def main(folder, *ports):
    found = {"python": python_surface(), "flags": flags(), "settings": settings()}
    found |= {"json": json_fields(), "protobuf": protobuf()} | running(
        Path(folder), *map(int, ports)
    )
    Path(folder, "surface.json").write_text(json.dumps(found))


if __name__ == "__main__":
    main(*sys.argv[1:])
