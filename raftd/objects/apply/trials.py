"""Tries the program's code on initial values, which their command holds as text.

As with arguments, the proposing node does so first. A later failure is then one member's missing
code, and not a malformed command.
"""

from collections.abc import Iterable
from typing import Any

from raftd.objects.format.calls import INITIALIZE, Command
from raftd.objects.format.codec import Unreadable, decode_given
from raftd.objects.format.features import SCHEMAS_VERSION, applying, features_at, using
from raftd.objects.format.schemas import has_class
from raftd.objects.state.shapes import Initial


def try_values(command: Command) -> None:
    """Try the hashes in initial values, and the hooks of initial items.

    Raises:
        Unreadable: One fails.
    """
    if command.name == INITIALIZE:
        values = _initial(command.args)
        for value in values + _initial(command.kwargs.get("shapes")):
            _try_hashes([value.row, value.items])
        if applying.features.tries_encode:  # Each member encodes the items itself.
            _decode([value.items for value in values], tries=True)


def _try_hashes(texts: Iterable[Any]) -> None:
    # In an entry a failing decode gives a placeholder, which is enough to store a text. The
    # cluster version may rise between the proposal and its entry.
    with using(features_at(SCHEMAS_VERSION)):
        _decode(texts, tries=False)


def _initial(values: Any) -> list[Initial]:
    listed = values if type(values) is list else []
    return [Initial(*each) for each in listed if type(each) is list and len(each) == 3]


def _decode(texts: Iterable[Any], *, tries: bool) -> None:
    for text in texts:
        try:
            if type(text) is str and has_class(text):
                decode_given(text.encode(), set(), tries=tries)
        except Unreadable:
            raise
        except ValueError:
            pass  # Applying refuses it.
