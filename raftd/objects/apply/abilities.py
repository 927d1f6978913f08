"""What the code of a member can apply, and what a command needs of every member.

A command that some member could not apply is refused before it is proposed.
"""

import json
from collections.abc import Iterable
from contextlib import suppress
from contextvars import Context
from dataclasses import replace
from functools import cached_property
from typing import Final, NamedTuple

from raftd.objects.apply import initial, recording
from raftd.objects.apply.admission import classes_within_keys
from raftd.objects.apply.trials import try_values
from raftd.objects.calling.local import capture
from raftd.objects.format import classes, schemas
from raftd.objects.format.batch import BATCH, BATCH_FEATURE, batch_needing, fields_needed, groups_in
from raftd.objects.format.calls import (
    COMMAND_DEPTH_MAX,
    INITIALIZE,
    Command,
    MethodSpec,
    join,
    parse_command,
)
from raftd.objects.format.codec import NEEDS_SCHEMAS, Need, Unreadable, decode_given, own_schema
from raftd.objects.format.encoded import is_typed
from raftd.objects.format.features import (
    OUTSIDE,
    ROWS_VERSION,
    SCHEMAS_VERSION,
    TYPES_VERSION,
    applying,
    features_at,
    using,
    using_schemas,
)
from raftd.objects.format.nesting import is_deeper
from raftd.objects.format.signatures import mismatch, sample_calls
from raftd.objects.format.standard_types import find_zone
from raftd.objects.format.tables import is_below
from raftd.objects.state.base import is_built_in, layout
from raftd.objects.state.runner import built_in_methods, describe_need, fits, is_gone
from raftd.objects.state.state import State
from raftd.state_machine.catalog import cached_by_features

_PROPOSING: Final = replace(OUTSIDE, tries_encode=True)


class _Parsed(NamedTuple):
    data: bytes
    command: Command
    calls: list[Command]  # One for each signature in it.


class _Announced(NamedTuple):
    methods: dict[str, tuple[str, int]]  # The signature and version of each.
    classes: dict[str, frozenset[str]]  # The fields or members of each.
    schemas: dict[str, schemas.Schema]


class Abilities:
    """Answers the node's questions about the commands of one object."""

    def __init__(self, state: State) -> None:
        self._state = state
        self._parsed: _Parsed | None = None
        self._parsed_initial: _Parsed | None = None  # It is tried again, with calls in between.
        self._obstacle_to_initial = initial.Memo(state, self._lacks_for_initial)

    def features(self, *, with_schemas: bool = True) -> frozenset[str]:
        """Return the declared classes, and each method as ``path(signature) version``."""
        state = self._state
        capture(state)
        methods = {
            f"{join(path, name)}({spec.signature}) {spec.version}"
            for path, instance in {"": state.objects[""], **state.prototypes}.items()
            for name, (spec, _) in layout(type(instance)).methods.items()
            if not spec.readonly
        }
        declared = {form.feature() for form in list(classes.BY_NAME.values())}
        if with_schemas:
            declared |= {*recording.features(state), initial.feature(state)}
        else:
            declared.add(recording.WITHHELD)
        return frozenset({*methods, *declared, BATCH_FEATURE})

    def _parse(self, data: bytes) -> _Parsed:
        """Parse a command. The node asks several questions about each, so the last one is kept."""
        if self._parsed is None or self._parsed.data is not data:
            if self._parsed_initial is not None:
                if self._parsed_initial.data is data:
                    return self._parsed_initial
                if not self._state.unstored:
                    self._parsed_initial = None  # It may be as large as an entry.
            if is_deeper(data, COMMAND_DEPTH_MAX):
                raise RecursionError
            needs: set[Need] = set()
            tries = features_at(self._state.machine.cluster_version).tries_encode
            try:
                with using_schemas(self._state.schemas):
                    with using(_PROPOSING if tries else applying.features):
                        # The members that apply it lack the caller's context variables.
                        command = Context().run(parse_command, data, needs=needs)
                        Context().run(try_values, command)
                    if command.name == INITIALIZE and self._state.schemas:
                        command = command._replace(needs=self._needs_of_initial(command))
                    if command.name == BATCH and command.kwargs:
                        command = command._replace(needs=command.needs | self._new_fields(command))
            except (ImportError, MemoryError) as error:  # It might stop every member.
                raise Unreadable(f"a module or memory to decode an argument ({error!r})") from None
            except ValueError as error:
                names = _classes_in(needs)
                if not names or isinstance(error, Unreadable):
                    raise
                # A member with other code may stop at that value before it sees the mistake.
                raise Unreadable(f"the caller's {min(names)}, or the call is malformed") from None
            calls = _distinct_calls_in(command) if command.name == BATCH else [command]
            self._parsed = _Parsed(data, command, calls)
            if command.name == INITIALIZE:
                self._parsed_initial = self._parsed
        return self._parsed

    def lacks(self, data: bytes, features: frozenset[str]) -> str:
        """Return what a member with these features lacks for a command; empty if nothing."""
        return self._lacks(data, features, lowered=False)

    def lacks_in_every_version(self, data: bytes, features: frozenset[str]) -> str:
        """Return what such a member lacks even if the calls are lowered to version 1."""
        return self._lacks(data, features, lowered=True)

    def _lacks(self, data: bytes, features: frozenset[str], *, lowered: bool) -> str:
        try:
            _, command, calls = self._parse(data)
        except RecursionError:
            return "the stack for arguments that are nested so deeply"
        except Unreadable as error:
            return str(error)  # The others would stop at it, if they cannot read it either.
        announced = _announced(features)
        # A client may send any command, and a member stops at a value that it cannot read.
        unreadable = next(filter(None, (_lacking(n, announced) for n in sorted(command.needs))), "")
        if command.name == INITIALIZE:
            return unreadable
        if command.name == recording.RECORD:
            return unreadable or recording.lacks(command, features)
        if command.name == BATCH and BATCH_FEATURE not in features:
            return "batches of calls"
        if lowered:
            calls = [call._replace(version=1) for call in calls]
        for call in calls:
            if not self._has_method(call, announced) and not self._is_for_replaced(call):
                return f"{type(self._state.objects['']).__name__}.{describe_need(call)}"
        if not unreadable and self._may_use_unstored(calls):
            return self._obstacle_to_initial(features)
        return unreadable

    def unreadable(self, data: bytes) -> str:
        """Return the hook or hash of this member that fails on a command; empty if none does."""
        try:
            self._parse(data)
        except (ValueError, RecursionError) as error:
            return str(error) if isinstance(error, Unreadable) else ""
        return ""

    def may_use_unstored(self, data: bytes) -> bool:
        """Return `_may_use_unstored` for the calls of a command that `lacks` has passed."""
        return self._may_use_unstored(self._parse(data).calls)

    def _may_use_unstored(self, calls: list[Command]) -> bool:
        """Return whether a call may reach a value that each member has from its ``__init__``."""
        state = self._state
        for call in calls if state.unstored and state.sends_initial_values else ():
            path = call.name.rpartition(".")[0]
            if call.name in (INITIALIZE, recording.RECORD) or path not in state.objects:
                continue
            is_confined = is_built_in(type(state.objects[path]))
            if not is_confined or any(is_below(at, path) for at in state.unstored):
                return True
        return False

    def _lacks_for_initial(self, features: frozenset[str]) -> str:
        """Return what keeps a member from taking this one's initial values instead of its own."""
        state, both = self._state, [initial.announced(each) or {} for each in (self._own, features)]
        for path in initial.differing(state, both) if state.schemas else ():
            command = initial.values_command(state, [path])
            if command and (what := self.lacks(command, features)):
                return f"{what}, for the initial value of {path}"
        return ""

    def unrecorded(self, data: bytes, members: list[frozenset[str]] | None) -> str:
        """Return a field in the arguments of a command that its class's schema lacks so far.

        A member that applies the command after a rollback would not know that it is a field.
        For initial values any part counts, since a member applies them even if it lacks one.
        A call also waits for initial values that differ between members, or from their shape.
        Without ``members`` that is left to the leader. Fields are not, since the leader never sees
        a client's prerequisite.
        """
        try:
            _, command, calls = self._parse(data)
        except RecursionError, Unreadable:
            return ""
        for _, name, part in sorted(self._new_parts(command.needs)):
            if self._state.schemas[name].family in schemas.RECORDS:
                return f"the field {name}.{part}"
            if command.name == INITIALIZE:
                return f"{name}.{part}"
        if members is None:
            return ""
        if initial.abandoned(self._state, members) and any(map(self._is_of_program, calls)):
            return "the initial values"
        return "the initial values" if self._may_use_unstored(calls) else ""

    def _is_of_program(self, call: Command) -> bool:
        """Return whether a call runs a method of the program, which may make a nested object."""
        path = call.name.rpartition(".")[0]
        return self._spec(call) is not None and not is_built_in(type(self._state.objects[path]))

    def _needs_of_initial(self, command: Command) -> frozenset[Need]:
        """Return what all members need for initial values; the command has them as text.

        Each member makes the rows and keys of a collection itself, so items need their classes.
        A member with the class of a plain set's item needs those inside it too, since its hash may
        fail on a placeholder: ``("hash", outer, inner)``.
        """
        of_rows: set[Need] = set()
        of_items: set[Need] = set()
        hashed: set[tuple[str, str]] = set()
        with suppress(ValueError, TypeError, LookupError):  # Applying refuses a malformed command.
            for _, row, items in (*command.args, *command.kwargs.get("shapes", ())):
                if is_typed(text := str(items or row).encode()):
                    decode_given(text, of_items if items else of_rows)
                    if not items:
                        hashed |= classes_within_keys(text)
        declared = {("class", name) for name in _classes_in(of_items)}
        # The default of a removed field may have a class that no member will declare again.
        inner = {("hash", outer, name) for outer, name in hashed if ("class", name) in of_rows}
        # Also if the schema has them: a member may have been rolled back since.
        needs, recorded = of_rows | of_items, self._state.schemas
        uncarried = {
            need
            for need in needs
            if len(need) == 3 and need[1] in recorded
            if recorded[need[1]].family not in schemas.RECORDS
        }
        extras = {need for need in needs if len(need) == 4}
        # Members still check these classes, and would take the values for those of another one.
        declared |= {
            ("class", name)
            for name in _classes_in(of_rows) & recorded.keys()
            if name in classes.BY_NAME
            if recorded[name].is_replacement or recorded[name].is_retired
        }
        return command.needs | declared | inner | uncarried | extras | self._new_parts(needs)

    def _new_parts(self, needs: Iterable[Need]) -> set[Need]:
        """Return the needs for fields, members and versions that a recorded schema lacks."""
        found: set[Need] = set()
        for need in needs:
            schema = self._state.schemas.get(need[1]) if len(need) == 3 else None
            if schema and need[0] == "class" and need[-1] not in schema.parts:
                form = classes.BY_NAME.get(need[1])
                if form is None or not form.is_attribute(need[-1]):  # No schema will have a slot.
                    found.add(need)
        return found

    def _new_fields(self, batch: Command) -> set[Need]:
        """Return the needs for those fields of a client that no recorded schema has.

        A class without a schema counts too: it may get one before the call is applied.
        """
        recorded = self._state.schemas
        return {
            ("class", name, field)
            for name, field in fields_needed(batch)
            if name not in recorded or field not in recorded[name].parts
        }

    def is_met(self, prerequisite: bytes) -> bool:
        """Return whether a command only names recorded fields, which no member needs to have."""
        if is_deeper(prerequisite, COMMAND_DEPTH_MAX):
            return False
        try:
            fields, recorded = json.loads(prerequisite.decode())[2]["fields"], self._state.schemas
            is_recorded = all(field in recorded[name].parts for name, field in fields)
            return is_recorded and batch_needing(fields) == prerequisite
        except ValueError, TypeError, LookupError, RecursionError:
            return False

    def blocks_caller(self, data: bytes, features: frozenset[str]) -> bool:
        """Return whether it is a fault of a member's code, and felt, if a command is refused.

        The node's own commands wait for an upgrade. An outdated number is the fault of the client.
        """
        try:
            command = self._parse(data).command
        except RecursionError, Unreadable:
            return False
        numbers = (need for need in command.needs if need[0] == "bit of")
        if any(_lacking(need, _announced(features)) for need in numbers):
            return False
        return command.name not in (INITIALIZE, recording.RECORD)

    def shortfall(self, members: list[frozenset[str]], features: frozenset[str]) -> str:
        """Return something that all members have, and a node with these features lacks."""
        theirs, all_have = _announced(features), [_announced(member) for member in members]
        own = recording.announced(features)
        for name in own.keys() & self._state.schemas.keys():
            if why := schemas.conflict(name, self._state.schemas[name], own[name]):
                return f"the recorded schema ({why})"
        for name in sorted(set.intersection(*({*each.methods} for each in all_have))):
            if name not in theirs.methods:
                return f"{type(self._state.objects['']).__name__}.{name}()"
            signatures = sorted({each.methods[name][0] for each in all_have})
            if _blocks_call(theirs.methods[name][0], signatures):
                return f"{type(self._state.objects['']).__name__}.{name}({signatures[0]})"
        for name in sorted(set.intersection(*({*each.classes} for each in all_have))):
            common = frozenset.intersection(*(each.classes[name] for each in all_have))
            parts = sorted(common.difference(theirs.classes.get(name, ())))
            needs = [("class", name), *(("class", name, part) for part in parts)]
            if lacking := next(filter(None, (_lacking(need, theirs) for need in needs)), ""):
                return lacking
        return ""

    def _spec(self, call: Command) -> MethodSpec | None:
        """Return the method of a call in the object that is at its path now."""
        path, _, name = call.name.rpartition(".")
        instance = self._state.objects.get(path)
        found = None if instance is None else layout(type(instance)).methods.get(name)
        return None if found is None or found[0].readonly else found[0]

    def _has_method(self, call: Command, announced: _Announced) -> bool:
        path, method = call.name.rpartition(".")[0], announced.methods.get(call.name)
        if method is None and path and path not in self._state.prototypes:
            # A collection that a call has created has a built-in class on every member.
            spec = self._spec(call)
            method = None if spec is None else (spec.signature, 1)
        return method is not None and fits(call, *method)

    def _is_for_replaced(self, call: Command) -> bool:
        """Return whether a call is for a collection that is gone, or has replaced another object.

        Every member applies it, at worst with an AttributeError; but 0.2.0 may stop.
        """
        state, path = self._state, call.name.rpartition(".")[0]
        spec = self._spec(call)
        if spec is None or not fits(call, spec.signature, spec.version):
            return bool(built_in_methods(call)) and is_gone(state, call)
        instance = state.objects[path]
        return state.prototypes.get(path, instance) is not instance and is_built_in(type(instance))

    def cluster_version_needed(self, data: bytes) -> int:
        try:
            _, command, calls = self._parse(data)
        except RecursionError, Unreadable:
            return 1  # `lacks` refuses it.
        if command.name == INITIALIZE:
            return ROWS_VERSION
        if command.name == recording.RECORD or NEEDS_SCHEMAS in command.needs:
            return SCHEMAS_VERSION
        is_plain = command.name != BATCH and not command.extended and "." not in command.name
        needed = TYPES_VERSION if command.needs else 1 if is_plain else ROWS_VERSION
        for call in calls:
            spec = self._spec(call)
            needed = max(needed, spec.cluster_version if spec else 1)
            if self._is_for_replaced(call) and not self._has_method(call, _announced(self._own)):
                return TYPES_VERSION
        return needed

    @cached_property
    def _own(self) -> frozenset[str]:
        """The methods and initial values of this member; schemas would run default factories."""
        return self.features(with_schemas=False) | {initial.feature(self._state)}

    def frees_space(self, data: bytes) -> bool:
        try:
            specs = map(self._spec, self._parse(data).calls)
        except ValueError, RecursionError:
            return False
        return all(spec is not None and spec.frees_space for spec in specs)


def _classes_in(needs: Iterable[Need]) -> set[str]:
    return {need[1] for need in needs if need[0] == "class" and len(need) > 1}


def _lacking(need: Need, announced: _Announced) -> str:
    match need:
        case "zone", key if find_zone(key) is None:
            return f"the time zone {key}"
        case "class", name if name not in announced.classes:
            return f"the class {name} (raftd.storable, before the node is started)"
        case "class", name, part if part not in announced.classes.get(name, (part,)):
            return f"{name}.{part}"
        case "hash", outer, inner if outer in announced.classes:
            return _lacking(("class", inner), announced)
        case "bit of", name, flag if _lacks_numbering(announced.schemas.get(name), flag):
            return (
                f"{name}.{flag}, for a client of 0.3.0 that sends only the number (upgrade raftd in"
                " that client)"
            )
        case "bits", name, bits if flag := _other_flag(announced, name, int(bits)):
            return f"the same {name}.{flag} as this node, for a value with its bit as a number"
        case "class", name, classes.EXTRA, key if _has_field(announced, name, key):
            return f"{name} without the field {key}, which would hide an extra of that name"
    return ""


def _lacks_numbering(schema: schemas.Schema | None, flag: str) -> bool:
    """Return whether a member has the flag of ``NAME = bit`` at another bit."""
    key, _, bit = flag.rpartition(" = ")
    return schema is not None and key in schema.parts and schema.parts[key].first != bit


def _other_flag(announced: _Announced, name: str, bits: int) -> str:
    """Return a name under which only one of this node and a member would store one of the bits."""
    form = classes.BY_NAME.get(name)
    own = _flags_in(own_schema(form) if isinstance(form, classes.Flag) else None, bits)
    return min(own ^ _flags_in(announced.schemas.get(name), bits), default=("",))[0]


def _flags_in(schema: schemas.Schema | None, bits: int) -> set[tuple[str, str | None]]:
    """A member without the class has no names: it carries the bits as they are."""
    parts = schema.parts if schema is not None and schema.family == schemas.FLAG else {}
    return {(key, part.first) for key, part in parts.items() if int(part.first or 0) & bits}


def _blocks_call(signature: str, others: list[str]) -> bool:
    """Return whether a signature refuses arguments that all the others take."""
    return signature not in others and any(
        mismatch(signature, *call) and not any(mismatch(each, *call) for each in others)
        for call in sample_calls(others[0])
    )


def _has_field(announced: _Announced, name: str, key: str) -> bool:
    """Return whether a member has a field that is stored under this name, or renamed to it."""
    schema = announced.schemas.get(name)
    return key in announced.classes.get(name, ()) or (schema is not None and key in schema.aliases)


def _distinct_calls_in(batch: Command) -> list[Command]:
    try:
        groups = groups_in(batch)
    except ValueError:
        return []  # Applying refuses it, but only at cluster version 2, which must be checked.
    return [
        group.call(args, batch)
        for group in groups
        for args in {len(args): args for args in group.arguments}.values()
    ]


@cached_by_features
def _announced(features: frozenset[str]) -> _Announced:
    found = _Announced({}, {}, recording.announced(features))
    for feature in features:
        if feature.startswith(classes.FEATURE_PREFIX):
            name, parts = json.loads(feature.removeprefix(classes.FEATURE_PREFIX))
            found.classes[name] = frozenset(parts)
            continue
        if feature.startswith(schemas.FEATURE_PREFIX):
            continue
        name, _, rest = feature.partition("(")
        signature, _, version = rest.rpartition(") ")
        if version.isdecimal() and feature != BATCH_FEATURE:
            found.methods[name] = signature, int(version)
    return found
