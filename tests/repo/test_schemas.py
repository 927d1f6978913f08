"""The JSON schemas of raftctl: up to date, complete and strict."""

from __future__ import annotations

import json
from collections.abc import Iterator
from typing import Any

import jsonschema
import pytest

from man.tools import schemas as schemas
from raftctl.commands.about import of_command, references, whole
from raftctl.errors import CtlError
from raftwire.message_json import to_dict
from raftwire.proto.admin_pb2 import MemberAnswer, StatusReply
from tests.harness import answers
from tests.harness.commands import leaves
from tests.harness.ctl import run_ctl

NAMES = [" ".join(path) for path, _ in leaves()]
WITHOUT = {"completion", "lock", "schema"}


def test_the_file_is_up_to_date() -> None:
    assert schemas.TARGET.read_text() == schemas.text(), "run: make manual"


def test_every_command_has_a_schema() -> None:
    found = whole()["commands"]
    assert sorted(found) == sorted(NAMES)
    assert {name for name, forms in found.items() if not forms} == WITHOUT


@pytest.mark.parametrize("form", ["json", "ndjson"])
@pytest.mark.parametrize("name", sorted(set(NAMES) - WITHOUT))
def test_the_schema_of_a_command_is_valid_by_itself(name: str, form: str) -> None:
    schema = of_command(whole(), name, form)
    validator: Any = jsonschema.validators.validator_for(schema)
    # The definitions are shared, and checked once below.
    validator.check_schema(schema | {"$defs": {}})
    assert set(references(schema)) == set(schema["$defs"])
    envelope = {"schema": "raftctl/v1", "ok": False, "error": {}}
    # A missing definition would raise an error here.
    assert not validator(schema).is_valid(envelope)


def test_the_definitions_are_valid() -> None:
    jsonschema.validators.validator_for(whole()).check_schema({"$defs": whole()["$defs"]})


def objects(schema: object, path: str = "") -> Iterator[tuple[str, dict[str, Any]]]:
    if isinstance(schema, dict):
        if schema.get("type") == "object":
            yield path, schema
        for key, value in schema.items():
            yield from objects(value, f"{path}/{key}")
    elif isinstance(schema, list):
        for n, item in enumerate(schema):
            yield from objects(item, f"{path}/{n}")


def test_no_object_accepts_unknown_keys() -> None:
    for path, schema in objects(whole()):
        assert schema.get("additionalProperties", True) is not True, path
        assert set(schema.get("required", ())) <= set(schema.get("properties", ())), path


def test_a_message_can_contain_itself() -> None:
    inner = MemberAnswer(id=2, status=StatusReply(id=2))
    status = to_dict(StatusReply(id=1, members=[inner, MemberAnswer(id=3)]))
    answers.check(("status", "--json"), json.dumps(envelope(status)))
    status["members"][0]["status"]["colour"] = "red"
    with pytest.raises(AssertionError, match="colour"):
        answers.check(("status", "--json"), json.dumps(envelope(status)))


def envelope(data: object) -> dict[str, Any]:
    return {
        "schema": "raftctl/v1",
        "ok": True,
        "node": 1,
        "leader": 1,
        "term": 1,
        "as_of": "2026-01-01T00:00:00.000Z",
        "data": data,
    }


@pytest.mark.parametrize("place", ["", "data"])
@pytest.mark.parametrize("wrong", ["more", "less"])
def test_unknown_and_missing_keys_are_detected(place: str, wrong: str) -> None:
    answer = envelope({"text": "x"})
    answers.check(("metrics", "--json"), json.dumps(answer))
    target = answer["data"] if place else answer
    if wrong == "more":
        target["unknown"] = 1
    else:
        target.pop("text" if place else "as_of")
    with pytest.raises(AssertionError):
        answers.check(("metrics", "--json"), json.dumps(answer))


@pytest.mark.parametrize(
    ("line", "name", "form"),
    [
        ("-s log --json kv get status", "kv get", "json"),
        ("log show 3..4 -o ndjson", "log show", "ndjson"),
        ("--output ndjson member begin --voters 1,2", "member begin", "ndjson"),
        ("status", "status", "table"),
        ("kv nonsense --json", "kv", "json"),
    ],
)
def test_the_command_is_read_from_the_arguments(line: str, name: str, form: str) -> None:
    assert answers.what(line.split()) == (name, form)


def test_raftctl_prints_schemas() -> None:
    assert json.loads(run_ctl("schema").out) == whole()
    assert json.loads(run_ctl("schema", "kv", "get").out) == of_command(whole(), "kv get", "json")
    lines = json.loads(run_ctl("schema", "log", "show", "-o", "ndjson").out)
    assert lines == of_command(whole(), "log show", "ndjson")
    ran = run_ctl("schema", "completion")
    assert ran.code == 2
    assert "kv get" in ran.err


def test_a_group_of_commands_has_no_schema() -> None:
    with pytest.raises(CtlError, match="not a command"):
        of_command(whole(), "kv", "json")
