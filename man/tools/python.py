"""The Python reference, generated from signatures and docstrings in Google style."""

from __future__ import annotations

import ast
import dataclasses
import enum
import functools
import inspect
import itertools
import operator
import pkgutil
import re
import textwrap
from collections.abc import Callable, Iterator
from types import ModuleType
from typing import Any, Final, Unpack, get_args, get_origin, is_typeddict

from man.tools.text import PageError, code, fence, heading, prose, table
from raft import NO_LIMIT

_PACKAGES: Final = ("raft", "raftwire", "raftd")
_LIST_SECTIONS: Final = ("Args:", "Attributes:", "Raises:")
_TEXT_SECTIONS: Final = ("Returns:", "Yields:", "Note:")
_ATTRIBUTES_SECTION: Final = re.compile(r"^Attributes:\n((?:[ ].*(?:\n|$))+)", re.MULTILINE)
_SIGNATURE_WIDTH: Final = 76


def reference(level: int, dotted_name: str, *members: str) -> Iterator[str]:
    """Yield the reference of a function, or of a class with its public members.

    Args:
        level: The level of the first heading.
        dotted_name: The name as users import it.
        members: The members to show, if not all; ``-name`` leaves one out.
    """
    subject = pkgutil.resolve_name(dotted_name)
    name = dotted_name.rpartition(".")[2]
    yield heading(level, code(dotted_name))
    if inspect.isfunction(subject) or _has_constructor(subject):
        yield fence(_signature(name, subject), "python")
    if not inspect.isclass(subject):
        yield from docstring(subject.__doc__)
        return
    # The section "Attributes:" becomes part of the table of attributes.
    yield from docstring(_ATTRIBUTES_SECTION.sub("", inspect.cleandoc(subject.__doc__ or "")))
    if is_typeddict(subject):
        keys = subject.__annotations__.items()
        yield table(("Key", "Type"), [(code(key), code(_verbatim(kind))) for key, kind in keys])
    else:
        yield from methods(level + 1, dotted_name, *members)


def methods(level: int, dotted_name: str, *members: str) -> Iterator[str]:
    """Yield the attributes and methods of a class; the arguments are those of `reference`."""
    cls = pkgutil.resolve_name(dotted_name)
    public = _public_members(cls)
    attributes = _attributes(cls, public)
    for name in members:
        if name.removeprefix("-") not in {*public, *attributes}:
            raise PageError(f"{dotted_name} has no public member {name.removeprefix('-')}")
    chosen = {name for name in members if not name.startswith("-")} or {*public, *attributes}
    chosen -= {name.removeprefix("-") for name in members if name.startswith("-")}

    yield from _attribute_table({name: text for name, text in attributes.items() if name in chosen})
    for name in public:
        method = getattr(cls, name, None)
        if name in chosen and name not in attributes and callable(method) and method is not cls:
            yield heading(level, code(f"{cls.__name__}.{name}"))
            original = getattr(method, "__name__", name)
            if original != name and original in chosen and getattr(cls, original) == method:
                yield f"Another name of {code(original)}."
            else:
                yield fence(_signature(name, method), "python")
                yield from docstring(inspect.getdoc(method))


def _attribute_table(attributes: dict[str, str]) -> Iterator[str]:
    """Yield a table in which neighbours with one text share a row, and then the other names."""
    rows = [
        (", ".join(map(code, names)), prose(text))
        for text, names in itertools.groupby(attributes, attributes.__getitem__)
        if text
    ]
    if rows:
        yield table(("Attribute", "Meaning"), rows)
    if bare := [code(name) for name, text in attributes.items() if not text]:
        yield f"{'Also' if rows else 'Members'}: {', '.join(bare)}."


def _own_classes(cls: type) -> list[type]:
    """Return a class and its bases in this project, except those that only keep former names."""
    return [
        base
        for base in cls.__mro__
        if base.__module__.partition(".")[0] in _PACKAGES
        and not base.__module__.endswith("_compat")
    ]


def _has_constructor(cls: type) -> bool:
    if (
        not inspect.isclass(cls)
        or issubclass(cls, enum.Enum)
        or getattr(cls, "_is_protocol", False)
    ):
        return False
    return any("__init__" in vars(base) for base in _own_classes(cls))


def _public_members(cls: type) -> dict[str, Any]:
    found: dict[str, Any] = {}
    for base in _own_classes(cls):
        for name, member in vars(base).items():
            if not name.startswith("_"):
                found.setdefault(name, member)
    if issubclass(cls, enum.Enum):
        found |= cls.__members__
    return found


def _attributes(cls: type, public: dict[str, Any]) -> dict[str, str]:
    """Return the documented attributes, the properties and the enum members of a class."""
    found: dict[str, str] = {}
    for base in reversed(_own_classes(cls)):
        found |= attribute_docs(base)
    if issubclass(cls, BaseException):
        found = {name: text for name, text in found.items() if name != "text"}  # Its template.
    for name, member in public.items():
        if isinstance(member, property) and member.__doc__ == operator.attrgetter.__doc__:
            found.setdefault(name, "")  # It has no docstring of its own.
        elif isinstance(member, property | functools.cached_property):
            found[name] = inspect.getdoc(member) or ""
        elif inspect.isdatadescriptor(member) and "__doc__" in getattr(member, "__dict__", ()):
            found[name] = member.__doc__ or ""
        elif isinstance(member, enum.Enum):
            found.setdefault(name, getattr(member, "text", ""))
    listed = _listed_attributes(cls)
    return listed | {name: text for name, text in found.items() if name not in listed}


def _listed_attributes(cls: type) -> dict[str, str]:
    """Return the entries of the section "Attributes:" in the docstring of a class."""
    section = _ATTRIBUTES_SECTION.search(inspect.cleandoc(cls.__doc__ or ""))
    found = {}
    for item in re.split(r"\n(?=\S)", textwrap.dedent(section[1])) if section else ():
        names, _, text = item.partition(":")
        found |= {name.strip(): text for name in names.split(",")}
    return found


def attribute_docs(owner: type | ModuleType) -> dict[str, str]:
    """Return the public attributes that have a docstring after them or ``#:`` lines before."""
    try:
        source = textwrap.dedent(inspect.getsource(owner))
    except OSError:  # A class that was made by a call, such as a namedtuple.
        return {}
    lines = source.splitlines()
    body = ast.parse(source).body
    if isinstance(body[0], ast.ClassDef) and inspect.isclass(owner):
        body = body[0].body
        for node in body:
            if isinstance(node, ast.FunctionDef) and node.name == "__init__":
                body = [*body, node, *node.body]
    found = {}
    for node, following in zip(body, [*body[1:], None], strict=True):
        if not isinstance(node, ast.Assign | ast.AnnAssign):
            continue
        target = node.target if isinstance(node, ast.AnnAssign) else node.targets[0]
        name = ast.unparse(target).removeprefix("self.")
        text = _comment_before(lines, node.lineno)
        match following:
            case ast.Expr(ast.Constant(str(words))):
                text = words
        if text and name.isidentifier() and not name.startswith("_"):
            found[name] = text
    return found


def _comment_before(lines: list[str], line_number: int) -> str:
    comment: list[str] = []
    for line in reversed(lines[: line_number - 1]):
        if not line.lstrip().startswith("#:"):
            break
        comment.insert(0, line.lstrip().removeprefix("#:").strip())
    return " ".join(comment)


def _signature(name: str, function: Callable[..., object]) -> str:
    """Return a declaration as in a stub file, without ``self``."""
    signature = inspect.signature(function)
    parameters = [
        parameter.replace(
            annotation=_verbatim(parameter.annotation), default=_default(parameter.default)
        )
        for parameter in signature.parameters.values()
        if parameter.name != "self"
    ]
    result = _verbatim(signature.return_annotation)
    if inspect.isclass(function):
        start, end = f"{name}(", ")"
    else:
        is_async = inspect.iscoroutinefunction(function) or inspect.isasyncgenfunction(function)
        start = f"{'async ' if is_async else ''}def {name}("
        end = ")" if result is inspect.Signature.empty else f") -> {result!r}"

    shown = []
    for before, parameter in zip([None, *parameters], parameters, strict=False):
        starred = before is not None and before.kind >= parameter.VAR_POSITIONAL
        if parameter.kind is parameter.KEYWORD_ONLY and not starred:
            shown.append("*")
        shown.append(str(parameter))
    line = start + ", ".join(shown) + end
    if len(line) <= _SIGNATURE_WIDTH or not shown:
        return line
    return "\n".join([start, *(f"    {each}," for each in shown), end])


class _Verbatim(str):
    """Text that `inspect` prints without quotes."""

    def __repr__(self) -> str:
        return str(self)


def _verbatim(annotation: object) -> object:
    if annotation is inspect.Parameter.empty:
        return annotation
    if isinstance(annotation, str):
        return _Verbatim(annotation.replace("builtins.", ""))
    if get_origin(annotation) is Unpack:
        return _Verbatim(f"Unpack[{_verbatim(get_args(annotation)[0])}]")
    # The fields of a NamedTuple are forward references.
    text = getattr(annotation, "__forward_arg__", None) or inspect.formatannotation(annotation)
    # Drop module names, and the marks for the variance of type variables.
    return _Verbatim(re.sub(r"\b(?:[a-z_]\w*\.)+(?=\w)|[~+-](?=[A-Z])", "", text))


def _default(default: object) -> object:
    """Return a default value whose text is the same in every process."""
    if default is inspect.Parameter.empty:
        return default
    if default == NO_LIMIT:
        return _Verbatim("NO_LIMIT")
    if isinstance(default, enum.Enum):
        return _Verbatim(f"{type(default).__name__}.{default.name}")
    if dataclasses.is_dataclass(default) or repr(default).startswith("<"):
        return _Verbatim(getattr(default, "__name__", "..."))
    return default


def docstring(text: str | None) -> Iterator[str]:
    """Yield the blocks of a docstring as Markdown."""
    # An indented block continues across empty lines.
    for block in re.split(r"\n\s*\n(?=\S)", inspect.cleandoc(text or "")):
        first, _, rest = block.partition("\n")
        if first in _LIST_SECTIONS:
            yield "Arguments:" if first == "Args:" else first
            yield "\n".join(map(_list_item, re.split(r"\n+(?=\S)", textwrap.dedent(rest))))
        elif first in _TEXT_SECTIONS:
            yield prose(block)
        elif first in ("Example:", "Examples:"):
            yield fence(textwrap.dedent(rest).strip("\n"), "python")
        elif block.startswith(">>>"):
            yield fence(block, "pycon")
        elif block.startswith(("- ", "* ")):
            items = re.split(r"^[-*] ", block, flags=re.MULTILINE)[1:]
            yield "\n".join(f"- {prose(item)}" for item in items)
        elif block:
            words, _, literal = block.partition("\n\n")
            if words != "::":
                yield prose(re.sub(r"::$", ":", words))
            if literal:
                yield fence(textwrap.dedent(literal), "python" if words.endswith("::") else "text")


def _list_item(item: str) -> str:
    names, separator, text = item.partition(":")
    if not separator:
        return f"- {prose(item)}"
    return f"- {', '.join(code(name.strip()) for name in names.split(','))}: {prose(text)}"
