"""Warns about settings that are valid but have no effect, or a surprising one."""

import ipaddress
import re
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any, Final

from raftd.config.options import OPTIONS
from raftd.config.values import ALL_INTERFACES, seconds_text
from raftwire.values import split_address

_NEEDS: Final = {
    "client_ca": "client_listen",
    "client_advertise": "client_listen",
    "insecure_clients": "client_listen",
    "plaintext_clients": "client_listen",
    "client_tls_min_version": "client_ca",
    "tls_optional": "tls_cert",
    "tls_reload": "tls_cert",
}
"""Options that have no effect unless another one is set."""

_ELECTION_SECONDS_USUAL_MAX: Final = 60

_PRIVATE: Final = tuple(
    ipaddress.ip_network(network)
    for network in (
        *("10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "100.64.0.0/10", "fc00::/7"),
        *("127.0.0.0/8", "169.254.0.0/16", "::1", "fe80::/10"),
    )
)
"""Not ``is_private``: that lacks 100.64.0.0/10, and includes reserved networks."""


def warnings_of(values: Mapping[str, Any], origins: Mapping[str, str]) -> Iterator[str]:
    for option in OPTIONS:
        value, flag = values[option.name], f"--{option.flag_name}"
        if origins[option.name] == "default":
            continue
        needed = _NEEDS.get(option.name)
        if needed is not None and value and values[needed] is None:
            yield f"{flag} has no effect without --{needed.replace('_', '-')}"
        if isinstance(value, (str, Path)) and (problem := _literal_shell_syntax(str(value))):
            yield f"{flag} is {str(value)!r}: {problem}"
    if values["election_timeout"] > _ELECTION_SECONDS_USUAL_MAX:
        yield (
            f"the election timeout is {seconds_text(values['election_timeout'])}: the cluster is "
            "without a leader for as long after each failure; a number without a unit is in seconds"
        )
    if values["tls_optional"] and values["tls_cert"] is not None:
        yield (
            "with --tls-optional, a peer without a certificate can act as a member: remove it once "
            "all members have TLS"
        )
    for network in values["plaintext_clients"]:
        if not any(network.subnet_of(one) for one in _PRIVATE if one.version == network.version):
            yield (
                f"--plaintext-clients has {network}, which is not a private network: every host "
                "in it may read and write all data"
            )
    if split_address(values["advertise"])[0] in ALL_INTERFACES:
        yield (
            f"peers are told to reach this node at {values['advertise']}, which is not a host's "
            "address: give --advertise"
        )


def _literal_shell_syntax(text: str) -> str:
    """Describe shell syntax in a value that raftd takes literally; empty if there is none."""
    if text != text.strip():
        return "the white space at its start or end is part of it"
    if len(text) > 1 and text[0] == text[-1] and text[0] in "\"'":
        return "the quotes are part of it"
    if re.search(r"\$\{?[A-Z_]+", text):
        return "variables in it are not expanded"
    return ""
