"""Today's code offers everything that a release did: names, flags, fields, metrics, numbers."""

import fnmatch
import inspect
import json
import pkgutil
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

import raft
from raftctl.ports import free_port
from tests.harness.processes import environment
from tests.releases import PROGRAMS, RECORDED, RELEASES
from tests.releases.exceptions import CONFLICTS, INTERNALS, RAISED_LIMITS
from tests.releases.programs.python_surface import attributes, signature

Kind = inspect.Parameter
SECTIONS = ["flags", "settings", "json", "protobuf", "metrics", "routes"]


def recorded(release, section):
    return json.loads((RECORDED / release / "surface" / f"{section}.json").read_text())


@pytest.fixture(scope="module")
def today():
    with tempfile.TemporaryDirectory(dir="/tmp") as work:
        ports = [str(free_port()) for _ in range(4)]
        command = [sys.executable, PROGRAMS / "surface.py", work, *ports]
        subprocess.run(command, env=environment(), check=True)
        return json.loads(Path(work, "surface.json").read_text())


def instances():
    """Return objects of the classes that may forward names which they do not list."""
    node = raft.RawNode(raft.Config(id=1), raft.MemStorage.new_with_conf_state(([1], [])))
    node.campaign()
    found = [node, node.raft, node.raft.raft_log, node.raft.prs, node.ready(), raft.Config(id=1)]
    return {type(one): one for one in found}


def parsed(text):
    return inspect.signature(eval(f"lambda {text[1:-1]}: None"))


def call_problem(old, new):
    """Return why a call that the old signature took is refused or means something else now."""
    if [p.kind for p in old.parameters.values()] == [Kind.VAR_POSITIONAL, Kind.VAR_KEYWORD]:
        return ""  # It passed everything on; the signature of what it called is recorded too.
    parameters = [
        p for p in old.parameters.values() if p.kind not in (p.VAR_POSITIONAL, p.VAR_KEYWORD)
    ]
    required = [p for p in parameters if p.default is p.empty]
    for given in (parameters, required):
        for by_position in (
            {Kind.POSITIONAL_ONLY},
            {Kind.POSITIONAL_ONLY, Kind.POSITIONAL_OR_KEYWORD},
        ):
            arguments = [p.name for p in given if p.kind in by_position]
            keywords = {p.name: p.name for p in given if p.kind not in by_position}
            try:
                bound = new.bind(*arguments, **keywords).arguments
            except TypeError as error:
                return str(error)
            for name, value in bound.items():
                if name in old.parameters and isinstance(value, str) and value != name:
                    return f"{value} is taken as {name}"
    return ""


def python_problems(surface):
    samples = instances()
    for name, text in surface.items():
        path, _, last = name.rpartition(".")
        try:
            owner = pkgutil.resolve_name(path)
        except ImportError, AttributeError:
            if path not in surface:
                yield name, "its module is gone"
            continue
        if not hasattr(owner, last):
            owner = samples.get(owner, owner)
        if not hasattr(owner, last):
            if not inspect.isclass(owner) or last not in attributes(owner):
                yield name, "is gone"
        elif text is not None and not callable(getattr(owner, last)):
            yield name, "cannot be called"
        elif text is not None and (now := signature(getattr(owner, last))):
            old, new = parsed(text), parsed(now)
            if problem := call_problem(old, new):
                yield name, f"{text} is {now}: {problem}"
            for key in old.parameters.keys() & new.parameters.keys():
                was, default = old.parameters[key].default, new.parameters[key].default
                # None and ... stand for a default that is decided elsewhere.
                if was != default and not {was, default} & {Kind.empty, None, ...}:
                    yield f"{name}({key}=)", f"the default {was!r} is {default!r}"


def section_problems(section, surface, now):
    gone = set()
    for name, value in surface.items():
        if name not in now:
            # What was inside a field that is gone says nothing new.
            if name.rpartition(".")[0] not in gone and name.removesuffix("[]") not in gone:
                yield name, "is gone"
            gone.add(name)
        elif section == "json":
            if value and not {*now[name]} <= {*value}:
                yield name, f"was {value}, is {now[name]}"
        elif value != now[name]:
            yield name, f"was {value!r}, is {now[name]!r}"


def unexplained(release, section, problems):
    lists = (CONFLICTS.get(release, {}), INTERNALS, RAISED_LIMITS)
    patterns = [pattern for listed in lists for pattern in listed.get(section, ())]
    return [
        f"{name}: {what}"
        for name, what in problems
        if not any(fnmatch.fnmatchcase(name, p.replace("[]", "[[]]")) for p in patterns)
    ]


@pytest.mark.parametrize("release", RELEASES)
def test_python_names_and_signatures(release):
    missing = unexplained(release, "python", python_problems(recorded(release, "python")))
    assert not missing, "\n".join(missing)


@pytest.mark.parametrize("section", SECTIONS)
@pytest.mark.parametrize("release", RELEASES)
def test_names_outside_python(release, section, today):
    surface = recorded(release, section)
    assert len(surface) > 20
    missing = unexplained(release, section, section_problems(section, surface, today[section]))
    assert not missing, "\n".join(missing)


@pytest.mark.parametrize(
    ("old", "new", "fits"),
    [
        ("(a, b=1)", "(a, b=1, *, c=2)", True),
        ("(a, *, b=1)", "(a, **options)", True),
        ("(a, b=1)", "(a, *, b=1)", False),
        ("(a, b=1)", "(a, b)", False),
        ("(a, b)", "(b, a)", False),
        ("(a)", "(renamed)", False),
    ],
)
def test_a_changed_signature_is_noticed(old, new, fits):
    assert (call_problem(parsed(old), parsed(new)) == "") is fits
