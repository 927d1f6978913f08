"""Warns about settings that are valid but have no effect, or a surprising one."""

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
    "tls_reload": "tls_cert",
}
"""Options that have no effect unless another one is set."""

_ELECTION_SECONDS_USUAL_MAX: Final = 60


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
