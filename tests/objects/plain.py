"""The oracle: the generated classes as plain Python objects, without any code of raftd.

It adds the two rules of the manual in which replicated objects differ from plain ones: a call that
raises changes nothing, and values that attributes share are separate copies after the call.
"""

import copy
import dataclasses
import types

from tests.objects import observe, programs


class Replicated:
    def __new__(cls, *arguments, **options):
        """Give a new object its own lists, as `_separate` does: this call may change them."""
        self = super().__new__(cls)
        inherited = {name: getattr(cls, name, None) for name in getattr(cls, "NAMES", ())}
        vars(self).update({name: [*item] for name, item in inherited.items() if type(item) is list})
        return self


class ReplicatedDict(dict):
    def set(self, key, value):
        self[key] = value

    def pop(self, key):
        return super().pop(key, None)

    def delete(self, key):
        del self[key]


class ReplicatedSet(list):
    def add(self, item):
        if is_new := item not in self:
            self.append(item)
        return is_new

    def discard(self, item):
        if was_there := item in self:
            super().remove(item)
        return was_there

    def remove(self, item):
        if not self.discard(item):
            raise KeyError(item)


class ReplicatedQueue(list):
    def put(self, item):
        self.append(item)

    def put_many(self, items):
        self.extend(items)


class ReplicatedCounter:
    value = 0

    def add(self, amount):
        self.value += amount
        return self.value

    def set(self, value):
        before, self.value = self.value, value
        return before


_COLLECTIONS = (ReplicatedDict, ReplicatedSet, ReplicatedQueue, ReplicatedCounter)
PACKAGE = types.SimpleNamespace(
    Replicated=Replicated,
    replicated=lambda method: method,
    readonly=lambda method: method,
    **{kind.__name__: kind for kind in _COLLECTIONS},
)


class Oracle:
    """One plain object of the class ``Root``."""

    def __init__(self, code, upgraded):
        self.module = programs.load(code, PACKAGE, upgraded=upgraded, allow_refusal=self._allow)
        self.module.descend = lambda levels: levels
        self.root = _separate(self.module.Root(), {})
        self.may_be_refused = False
        self._before = None

    def _allow(self):
        self.may_be_refused = True

    def call(self, name, arguments):
        """Return the description of a call's result, or the name of its exception."""
        self._before, self.may_be_refused = self.root, False
        root = target = _separate(self.root, {})
        *path, method = name.split(".")
        try:
            for attribute in path:
                target = getattr(target, attribute)
            given = arguments(self.module)
            if not _has_method(target, method, len(given)):
                raise AttributeError(name)
            result = summary(getattr(target, method)(*given), method)
        except BaseException as error:
            if type(error).__module__ not in ("builtins", "generated"):
                raise  # The timeout of a test.
            return type(error).__name__
        self.root = _separate(root, {})
        return result

    def undo(self):
        self.root = self._before

    def paths(self):
        """Return the path and the class name of each object that a program can reach."""
        found, waiting = [], [("", self.root)]
        while waiting:
            path, instance = waiting.pop()
            found.append((path, type(instance).__name__))
            for name, value in vars(instance).items():
                if name[0] != "_" and name != "adds" and _is_object(value):
                    waiting.append((f"{path}{name}.", value))
        return found


def summary(result, method):
    """Describe a result. That of a generated method ends with what only members must agree on."""
    return observe.show(result[0] if method in (*programs.METHODS, "look", "use_added") else result)


def _is_object(value):
    return isinstance(value, (Replicated, *_COLLECTIONS))


def _has_method(target, method, count):
    """A dict and a counter both have ``set``, but not with the same number of arguments."""
    if method == "set":
        return isinstance(target, ReplicatedDict if count == 2 else ReplicatedCounter)
    calls = programs.COLLECTIONS.get(type(target).__name__, ())
    return isinstance(target, Replicated) or any(call.startswith(f"{method}(") for call in calls)


def _separate(value, objects):
    """Return a copy in which no two places share a value. Objects keep their identity."""
    if id(value) in objects:
        return objects[id(value)]
    if isinstance(value, types.MethodType):
        return types.MethodType(value.__func__, _separate(value.__self__, objects))
    if isinstance(value, dict):
        return type(value)({key: _separate(item, objects) for key, item in value.items()})
    if isinstance(value, (list, set)):
        return type(value)(_separate(item, objects) for item in value)
    if isinstance(value, tuple):
        return tuple.__new__(type(value), [_separate(item, objects) for item in value])
    if not _is_object(value) and not dataclasses.is_dataclass(value):
        return value
    result = copy.copy(value)
    if _is_object(value):
        objects[id(value)] = result
    # As if each object had its own class, because another program would share these.
    inherited = {name: getattr(value, name, None) for name in getattr(value, "NAMES", ())}
    lists = {name: item for name, item in inherited.items() if type(item) is list}
    for name, item in (lists | vars(value)).items():
        vars(result)[name] = item if name.endswith("chain") else _separate(item, objects)
    return result
