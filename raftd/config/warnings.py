"""Finds settings that are accepted, but have no effect or not the one that they seem to have."""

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
"""Options that do nothing without another."""

_ELECTION_SECONDS_USUAL_MAX: Final = 60


def warnings_of(values: Mapping[str, Any], origins: Mapping[str, str]) -> Iterator[str]:
    for option in OPTIONS:
        value, flag = values[option.name], f"--{option.flag_name}"
        if origins[option.name] == "default":
            continue
        needed = _NEEDS.get(option.name)
        if needed is not None and value and values[needed] is None:
            yield f"{flag} has no effect without --{needed.replace('_', '-')}"
        if isinstance(value, (str, Path)) and (kept := _surprising(str(value))):
            yield f"{flag} is {str(value)!r}: {kept}"
    if values["election_timeout"] > _ELECTION_SECONDS_USUAL_MAX:
        yield (
            f"the election timeout is {seconds_text(values['election_timeout'])}: the cluster is "
            "without a leader for as long after each failure; a number without a unit is in seconds"
        )
    if split_address(values["advertise"])[0] in ALL_INTERFACES:
        yield (
            f"peers are told to reach this node at {values['advertise']}, which is no address of "
            "a host: give --advertise"
        )


def _surprising(text: str) -> str:
    """Say what is taken literally in a name or a path that a shell would have removed."""
    if text != text.strip():
        return "the white space at its start or end is part of it"
    if len(text) > 1 and text[0] == text[-1] and text[0] in "\"'":
        return "the quotes are part of it"
    if re.search(r"\$\{?[A-Z_]+", text):
        return "variables in it are not expanded"
    return ""
