"""Warns of the unstored values that a call reaches in the program's own objects."""

from typing import Any

from raftd.objects.format.features import applying
from raftd.objects.state import advice, private
from raftd.objects.state.base import Stateful, behind_proxy, dict_of, layout
from raftd.objects.state.state import Attribute, State


def note_class_value(instance: Stateful, name: str) -> None:
    """Warn if a call gets the class's own container; a program may rely on sharing it."""
    kind: type = type(instance)
    if name in private.class_values(kind) and name not in dict_of(behind_proxy(instance)):
        private.warn_of_class_value(kind.__name__, name, "through a callback or a new object")


def note_use_by_callback(
    instance: Stateful, state: State, key: Attribute, value: Any = None
) -> None:
    if key[1][:1] != "_" or key[1] in layout(type(instance)).local or isinstance(value, Stateful):
        return
    applying.transaction.share(advice.where(state, *key), value)
    if private.belongs_to_process(value):
        private.warn_if_guessed(advice.where(state, *key), type(value))
    else:
        private.warn_of_guess(advice.where(state, *key), "is used by a callback")
