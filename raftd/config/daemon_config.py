"""Loads and validates a node's settings.

Flags override the environment, which overrides the TOML file, which overrides the defaults. An
unknown key or ``RAFTD_*`` variable is an error that suggests the nearest known name, because a
silently ignored typo in a limit would only be discovered in an outage.
"""

import ipaddress
import os
import re
import unicodedata
from collections.abc import Callable, Mapping
from functools import partial
from itertools import combinations, product
from pathlib import Path
from typing import Any, Final

from raftd.config.options import BY_ENV, BY_KEY, OPTIONS, DaemonConfig as DaemonConfig
from raftd.config.text_file import read_text
from raftd.config.values import count, http_address, includes, scheme_of, seconds_text
from raftd.config.warnings import warnings_of
from raftwire import paths
from raftwire.limits import COUNT_MAX, SOCKET_PATH_BYTES_MAX
from raftwire.values import split_address

_RESERVED_ENV: Final = frozenset({"RAFTD_CONFIG", "RAFTD_FAIL"})
_KUBERNETES_ENV: Final = re.compile(r"RAFTD_(\w+_)?(PORT|SERVICE_HOST|SERVICE_PORT)(_\w+)?$")
"""Variables that Kubernetes sets in every pod for Services named raftd or raftd-something."""
_AT_LEAST_ONE: Final = (
    "max_inflight_msgs",
    "max_pending",
    "max_clients",
    "snapshot_keep",
    "dedup_entries",
)


class ConfigError(Exception):
    """Invalid settings. Each of `problems` names a setting's source and what is expected."""

    def __init__(self, *problems: str) -> None:
        super().__init__("\n".join(problems))
        self.problems = problems


class Damage(str):
    """A problem of a `ConfigError` that no setting corrects: the node's data is damaged."""

    __slots__ = ()


# --- reading ----------------------------------------------------------------------------------


def load(
    flags: Mapping[str, Any],
    environ: Mapping[str, str] | None = None,
    file: Path | None = None,
    from_file: Mapping[str, Any] | None = None,
) -> DaemonConfig:
    """Resolve and validate all options; raise ConfigError if they are invalid.

    Args:
        flags: The command-line values by option name; options that were not given are absent.
        environ: The environment; None uses the process's. Empty variables count as unset.
        file: A TOML file; None uses the one named by ``RAFTD_CONFIG``, if any.
        from_file: The values of ``file`` by option name, if it has been read already.
    """
    environ = os.environ if environ is None else environ
    if file is None and environ.get("RAFTD_CONFIG"):
        file = Path(os.path.expanduser(environ["RAFTD_CONFIG"]))
    problems = _unknown_variables(environ)
    if from_file is None:
        from_file = _read_file(file, problems) if file is not None else {}
    values: dict[str, Any] = {}
    origins: dict[str, str] = {}
    schemes: dict[str, str] = {}
    warnings: list[str] = []
    for option in OPTIONS:
        if option.name in flags:
            raw, origin, where = flags[option.name], "flag", f"--{option.flag_name}"
        elif environ.get(option.env_name):
            raw = environ[option.env_name]
            origin, where = f"env {option.env_name}", option.env_name
        elif option.name in from_file:
            raw, origin = from_file[option.name], f"file {file}"
            where = f"{option.key} in {file}"
        else:
            values[option.name], origins[option.name] = option.default, "default"
            continue
        origins[option.name] = origin
        try:
            values[option.name] = option.kind.parse(raw)
        except ValueError as error:
            problems.append(f"{where}: {error}")
            continue
        if option.kind.parse is http_address:
            schemes[option.name] = scheme_of(raw)
        elif option.kind.parse is count and values[option.name] > COUNT_MAX:
            warnings.append(
                f"{where}: {values[option.name]} is lowered to {COUNT_MAX}, the maximum"
            )
            values[option.name] = COUNT_MAX
    if problems:
        raise ConfigError(*problems)
    _check_schemes(values, schemes)
    _resolve(values)
    warnings += warnings_of(values, origins)
    kept = {name: value for name, value in environ.items() if name.startswith("RAFTD_")}
    # A second read of a pipe, as in --config <(...), would find no settings, or wait forever.
    if _is_stream(file):
        read_again = partial(load, dict(flags), kept, file, from_file)
    else:
        read_again = partial(_load_file_again, dict(flags), kept, file)
    return DaemonConfig(
        origins=origins, read_again=read_again, file=file, warnings=tuple(warnings), **values
    )


def _is_stream(file: Path | None) -> bool:
    try:
        return file is not None and (file.is_fifo() or file.is_char_device())
    except OSError:
        return False  # Reading it reports the error.


def _load_file_again(
    flags: Mapping[str, Any], environ: Mapping[str, str], file: Path | None
) -> DaemonConfig:
    """Like `load`, in a running node, which must not wait for the writer of a pipe."""
    if _is_stream(file):
        raise ConfigError(f"cannot read {file}: it has become a pipe or a device; put a file there")
    return load(flags, environ, file)


def _unknown_variables(environ: Mapping[str, str]) -> list[str]:
    return [
        f"unknown variable {name}{_did_you_mean(name, BY_ENV)}"
        for name in sorted(environ)
        if name.startswith("RAFTD_")
        and name not in BY_ENV
        and name not in _RESERVED_ENV
        and not _KUBERNETES_ENV.match(name)
    ]


def _did_you_mean(word: str, known: Mapping[str, Any]) -> str:
    import difflib  # Imported late, like tomllib: a running node need not hold it in memory.

    close = difflib.get_close_matches(word, known, n=1, cutoff=0.6)
    return f": did you mean {close[0]}?" if close else f"; known are {', '.join(sorted(known))}"


def _suggest_key(section: str, key: str) -> str:
    # Usually the key is in the wrong section, or is spelled like the flag.
    word = key.replace("-", "_")
    for option in OPTIONS:
        if word in (option.key.partition(".")[2], option.name, option.flag_name.replace("-", "_")):
            return f": did you mean {option.key}?"
    return _did_you_mean(f"{section}.{key}", BY_KEY)


def _parse_file(file: Path) -> dict[str, Any]:
    import tomllib

    try:
        text = read_text(file)
    except OSError as error:
        raise ConfigError(f"cannot read {file}: {error.strerror}") from None
    except ValueError as error:
        raise ConfigError(f"{file} is not valid TOML: {error}") from None
    try:
        return tomllib.loads(text)
    except ValueError as error:
        raise ConfigError(f"{file} is not valid TOML: {error}{_toml_advice(text, error)}") from None
    except RecursionError:
        raise ConfigError(f"{file} is nested too deeply to be read") from None


def _toml_advice(text: str, error: ValueError) -> str:
    """Return a hint if the line with a syntax error contains a common mistake."""
    number = re.search(r"at line (\d+)", str(error))
    line = text.split("\n")[int(number[1]) - 1 if number else -1]
    if odd := re.search("[\u00a0\u200b\ufeff\u2018\u2019\u201c\u201d]", line):
        return f": it has a {unicodedata.name(odd[0]).lower()}; type plain spaces and quotes"
    if bare := re.fullmatch(r"""\s*([\w.-]+)\s*=\s*([^\s"'\[{#][^"#]*?)\s*(#.*)?""", line):
        if "overwrite" in str(error):
            return f": {bare[1]} is set twice"
        switch = bare[2].lower() in ("true", "false")
        return f": write {bare[1]} = " + (bare[2].lower() if switch else f'"{bare[2]}"')
    if re.match(r"\s*[\w.-]+:(\s|$)", line):
        return ": write key = value; this is not YAML"
    return ""


def _read_file(file: Path, problems: list[str]) -> dict[str, Any]:
    """Return a TOML file's raw values by option name, and append its errors to ``problems``."""
    document = _parse_file(file)
    found: dict[str, Any] = {}
    sections = dict.fromkeys(option.section for option in OPTIONS)
    for section, content in document.items():
        if not isinstance(content, dict):
            problems.append(f"{file}: unknown key {section}{_suggest_key('', section)}")
        elif section not in sections:
            problems.append(f"{file}: unknown section {section}{_did_you_mean(section, sections)}")
        else:
            for key, value in content.items():
                option = BY_KEY.get(f"{section}.{key}")
                if option is None:
                    advice = _suggest_key(section, key)
                    problems.append(f"{file}: unknown key {section}.{key}{advice}")
                else:
                    found[option.name] = value
    return found


# --- checking ---------------------------------------------------------------------------------


def _resolve(values: dict[str, Any]) -> None:
    """Fill in defaults that depend on other options, and reject contradictions."""
    node_id = values["node_id"]
    if node_id is None:
        raise ConfigError("no id: say which node this is with --id N (or RAFTD_ID, or node.id)")
    _resolve_addresses(values, node_id)
    _check_tls(values)
    if not values["insecure_peers"] and values["tls_cert"] is None:
        peers: dict[int, str] = values["peers"]
        for address in (values["listen"], values["advertise"], *peers.values(), *values["join"]):
            if not _is_loopback(address):
                raise ConfigError(
                    f"{address} is not on the loopback interface, and peer traffic is not "
                    "encrypted: give --tls-cert, --tls-key and --tls-ca (`raftctl tls init` and "
                    "`raftctl tls issue` make them), or add --insecure-peers if the network "
                    "between the nodes is trusted"
                )
    _check_client_port(values)
    problems = _check_numbers(values) + _check_ports(values)
    if values["read_mode"] == "lease" and not values["check_quorum"]:
        problems.append(
            "--read-mode lease needs --check-quorum: without it a leader never learns that "
            "another was elected, and would keep answering from its lease"
        )
    if values["admin_readonly_group"] and values["admin_mode"] & 0o006 != 0o006:
        problems.append(
            "--admin-readonly-group needs a socket that its members may open: --admin-mode 0666 "
            "(users in neither group are still refused)"
        )
    if values["admin_group"] and not values["admin_mode"] & 0o060:
        problems.append("--admin-group needs a socket that the group may open: --admin-mode 0660")
    if problems:
        raise ConfigError(*problems)
    values["data_dir"] = values["data_dir"] or Path(f"raftd-{node_id}")
    values["admin_socket"] = values["admin_socket"] or Path(paths.socket_path(node_id))
    if len(os.fsencode(os.path.abspath(values["admin_socket"]))) > SOCKET_PATH_BYTES_MAX:
        raise ConfigError(
            f"--admin-socket {values['admin_socket']} is longer than the {SOCKET_PATH_BYTES_MAX} "
            "bytes a socket's path may have: choose a shorter one"
        )


def _resolve_addresses(values: dict[str, Any], node_id: int) -> None:
    peers: dict[int, str] = values["peers"]
    own = peers.get(node_id)
    if values["bootstrap"] == "new" and values["join"]:
        raise ConfigError("--bootstrap new creates a cluster, --join joins one: give one of them")
    if values["bootstrap"] == "join" and not values["join"]:
        raise ConfigError("--bootstrap join needs --join host:port, members to announce itself to")
    if values["join"]:
        if own is not None:
            raise ConfigError(
                f"--join and an own entry {node_id}={own} in --peers contradict each other: "
                "nodes in --peers create the cluster, a node with --join is added to it later"
            )
        if values["listen"] is None and values["advertise"] is None:
            raise ConfigError("--join needs --listen host:port, where peers reach this node")
    elif peers and own is None:
        raise ConfigError(
            f"id {node_id} is not in --peers ({', '.join(map(str, sorted(peers)))}): add its own "
            "entry there if it is a first voter, or use --join to add it to a running cluster"
        )
    values["listen"] = values["listen"] or own or values["advertise"]
    values["advertise"] = values["advertise"] or own or values["listen"]
    if values["listen"] is None:
        raise ConfigError(
            "no peers: give the cluster's first voters with --peers 1=host:port,2=host:port,... "
            "or the members to announce this node to with --join host:port,..."
        )


def _check_tls(values: dict[str, Any]) -> None:
    names = ("tls_cert", "tls_key", "tls_ca")
    missing = [f"--{name.replace('_', '-')}" for name in names if values[name] is None]
    if 0 < len(missing) < 3:
        raise ConfigError(
            f"TLS between peers needs certificate, key and authority: {' and '.join(missing)} "
            f"{'is' if len(missing) == 1 else 'are'} missing"
        )
    if missing and values["tls_crl"] is not None:
        raise ConfigError("--tls-crl means nothing without --tls-cert, --tls-key and --tls-ca")
    if not missing and values["insecure_peers"]:
        raise ConfigError(
            "--insecure-peers and --tls-cert contradict each other: drop one; while other members "
            "have no TLS yet, give --tls-optional instead of --insecure-peers"
        )


def _check_schemes(values: dict[str, Any], schemes: Mapping[str, str]) -> None:
    """Reject a URL whose scheme does not match how its port is served."""
    if schemes.get("metrics_listen") == "https":
        raise ConfigError("--metrics-listen is served without TLS: write http://, or no scheme")
    if values["plaintext_clients"] and values["client_ca"] is not None:
        return  # The port is served in both ways.
    served = "http" if values["insecure_clients"] or values["plaintext_clients"] else "https"
    advertised = (values["client_advertise"] or "").partition(":")[0]
    for flag, scheme in (("listen", schemes.get("client_listen")), ("advertise", advertised)):
        if scheme and scheme != served:
            raise ConfigError(
                f"--client-{flag} has {scheme}://, but the port is served as {served}://: "
                "it uses TLS unless --insecure-clients is given, or --plaintext-clients without "
                "--client-ca"
            )


def _check_client_port(values: dict[str, Any]) -> None:
    address = values["client_listen"]
    if address is None:
        return
    if values["insecure_clients"]:
        if values["client_ca"] is not None:
            raise ConfigError("--insecure-clients and --client-ca contradict each other: drop one")
        if values["plaintext_clients"]:
            raise ConfigError(
                "--insecure-clients and --plaintext-clients exclude each other: drop the first, "
                "and list 127.0.0.1 to admit this host"
            )
        if not _is_loopback(address):
            raise ConfigError(
                f"--client-listen {address} is not on the loopback interface, and "
                "--insecure-clients lets everyone write who reaches it: use TLS there, or list "
                "the trusted networks with --plaintext-clients"
            )
    elif values["plaintext_clients"] and values["client_ca"] is None:
        return
    elif values["tls_cert"] is None or values["client_ca"] is None:
        raise ConfigError(
            "--client-listen needs --tls-cert, --tls-key and --tls-ca, and the CA of its clients "
            "in --client-ca (`raftctl tls issue-client` makes it); on the loopback interface "
            "--insecure-clients does without, and on a trusted network --plaintext-clients"
        )


def _check_ports(values: dict[str, Any]) -> list[str]:
    names = ("listen", "metrics_listen", "client_listen")
    used = {f"--{name.replace('_', '-')}": values[name] for name in names if values[name]}
    return shared_ports(used, lambda host: [host])


def shared_ports(addresses: Mapping[str, str], resolve: Callable[[str], list[str]]) -> list[str]:
    """Return a problem for each two addresses, by flag, that cannot both be listened on."""
    used = {flag: split_address(address) for flag, address in addresses.items()}
    return [
        f"{one} and {other} both use port {port}: each needs its own"
        for (one, (host, port)), (other, (other_host, other_port)) in combinations(used.items(), 2)
        if port == other_port
        and any(_overlap(*pair) for pair in product(resolve(host), resolve(other_host)))
    ]


def _overlap(one: str, other: str) -> bool:
    return includes(one, other) or includes(other, one)


def _check_numbers(values: dict[str, Any]) -> list[str]:
    problems = []
    if values["election_timeout"] < 2 * values["heartbeat"]:
        problems.append(
            f"election timeout {seconds_text(values['election_timeout'])} is below twice the "
            f"heartbeat {seconds_text(values['heartbeat'])}: one late heartbeat would depose the "
            "leader; ten heartbeats are usual"
        )
    if values["heartbeat"] < 0.004:
        problems.append("a heartbeat below 4ms is finer than the event loop's timers")
    problems += [
        f"--{name.replace('_', '-')} must be at least 1"
        for name in _AT_LEAST_ONE
        if values[name] < 1
    ]
    problems += [
        f"--{name.replace('_', '-')} goes from 1 to 4MiB: a frame holds 8MiB"
        for name in ("max_entry_bytes", "max_size_per_msg")
        if not 1 <= values[name] <= 4 * 2**20
    ]
    if values["max_inflight_bytes"] < values["max_size_per_msg"]:
        problems.append("--max-inflight-bytes is below --max-size-per-msg: nothing could be sent")
    if values["max_uncommitted_size"] < values["max_size_per_msg"]:
        problems.append(
            "--max-uncommitted-size is below --max-size-per-msg: no message could be filled"
        )
    if values["snapshot_rate"] and values["snapshot_rate"] < 2**16:
        problems.append("--snapshot-rate below 64KiB a second would never finish; 0 means no limit")
    return problems


def _is_loopback(address: str) -> bool:
    host, _ = split_address(address)
    try:
        return host == "localhost" or ipaddress.ip_address(host).is_loopback
    except ValueError:
        return False
