"""The global options, accepted before and after the subcommand, and the types of arguments."""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from importlib import import_module
from types import GenericAlias
from typing import TYPE_CHECKING, Any, Final, TypeVar

import click
from click.core import ParameterSource

from raftwire.limits import NUMBER_MAX
from raftwire.values import parse_address, parse_duration, parse_id

if TYPE_CHECKING:
    from click.shell_completion import CompletionItem

T = TypeVar("T")

ENV_PREFIX: Final = "RAFTCTL"
FORMATS: Final = ("table", "json", "ndjson", "plain")


class Settings:
    """The values of the global options, whether given before or after the command."""

    command: str = ""  # The first word of the command.
    sockets: tuple[str, ...] = ()
    id: int | None = None
    endpoints: tuple[str, ...] = ()
    cacert: str | None = None
    cert: str | None = None
    key_file: str | None = None
    output: str = "table"
    timeout: float | None = None  # None: the command's own default.
    yes: bool = False
    quiet: bool = False
    verbose: int = 0
    color: str = "auto"
    no_forward: bool = False
    sources: dict[str, ParameterSource]  # Where each option that was given came from.
    warnings: list[str]  # About the command line; printed before the command runs.
    used: set[str]  # The connection options that the command has used.

    def __init__(self, **given: Any) -> None:
        self.sources = {}
        self.warnings = []
        self.used = set()
        vars(self).update(given)

    def deadline(self, default: float = 5.0) -> float:
        return default if self.timeout is None else self.timeout


if TYPE_CHECKING:
    _ParamType = click.ParamType
else:

    class _ParamType(click.ParamType):
        """Takes a type argument, as click's own class does from version 8.4 on."""

        __class_getitem__ = classmethod(GenericAlias)


class Parsed(_ParamType[T]):
    """An argument type defined by a parser, whose ValueError describes the accepted forms.

    ``complete`` is the ``module:function`` that returns the shell completions.
    """

    def __init__(self, name: str, parse: Callable[[str], T], complete: str = "") -> None:
        self.name = name
        self._parse = parse
        self._complete = complete

    def convert(
        self, value: object, param: click.Parameter | None, ctx: click.Context | None
    ) -> Any:
        """Parse the value; a default that is not a string is returned unchanged."""
        if not isinstance(value, str):
            return value
        try:
            return self._parse(value)
        except ValueError as error:
            self.fail(f"{error}.", param, ctx)

    def shell_complete(
        self, ctx: click.Context, param: click.Parameter, incomplete: str
    ) -> list[CompletionItem]:
        if not self._complete:
            return []
        module, _, function = self._complete.partition(":")
        found: list[CompletionItem] = getattr(import_module(module), function)(ctx, incomplete)
        return found


def _integer(least: int, text: str) -> int:
    digits = re.fullmatch(r"\s*\+?([0-9]{1,16}|[0-9]{1,3}(?:_[0-9]{3}){1,5})\s*", text)
    if digits is None or not least <= int(digits[1]) <= NUMBER_MAX:
        comma = "; write it without a separator" if re.search("[0-9],[0-9]", text) else ""
        raise ValueError(f"{text!r} is not a whole number from {least} to 2^53-1{comma}")
    return int(digits[1])


def _items(text: str) -> list[str]:
    """Split a list at commas or white space; ``1,,2`` keeps its empty item, to be refused."""
    bare = re.sub(r"\s*=\s*", "=", text).strip().removesuffix(",").strip()
    return re.split(r"\s*,\s*|\s+", bare)


def _positive_duration(text: str) -> float:
    seconds = parse_duration(text)
    if not seconds:
        raise ValueError("the time must be above zero")
    return seconds


def _ids(text: str) -> tuple[int, ...]:
    """Return the ids in ``1,2,3`` in their order; ``-``, ``none`` or nothing is the empty list."""
    if text.strip().lower() in ("", "-", "none"):
        return ()
    ids = tuple(parse_id(part) for part in _items(text))
    for id_ in ids:
        if ids.count(id_) > 1:
            raise ValueError(f"id {id_} is in the list twice")
    return ids


def _addresses(text: str) -> dict[int, str]:
    """Return ``4=10.0.0.4:7001,5=[fd00::5]:7001`` as a mapping."""
    found: dict[int, str] = {}
    for part in _items(text):
        id_text, equals, address = part.strip().partition("=")
        if not equals:
            raise ValueError(f"{part.strip()!r} is not of the form ID=HOST:PORT")
        id_ = parse_id(id_text)
        if id_ in found:
            raise ValueError(f"id {id_} has two addresses")
        found[id_] = parse_address(address)
    return found


def _endpoints(text: str) -> tuple[str, ...]:
    """Return the URLs in a list; ``host:port`` stands for ``https://host:port``."""
    found = []
    for part in _items(text):
        scheme, _, address = part.rpartition("://")
        if part.startswith(("/", "./")) or scheme.lower() == "unix":
            raise ValueError(f"{part!r} is a path: give an admin socket with --socket")
        if scheme.lower() not in ("", "http", "https"):
            raise ValueError(f"{part!r}: an endpoint starts with https:// or http://")
        found.append(f"{scheme.lower() or 'https'}://{parse_address(address.removesuffix('/'))}")
    return tuple(found)


ADDRESS: Final = Parsed("host:port", parse_address)
ADDRESSES: Final = Parsed("id=host:port", _addresses)
BYTES: Final = Parsed("bytes", os.fsencode)
"""Keys, values and data: the bytes that the shell passed on, in any locale."""
DURATION: Final = Parsed("duration", parse_duration)
FROM_ZERO: Final = Parsed("number", partial(_integer, 0))
FROM_ONE: Final = Parsed("number", partial(_integer, 1))
INTERVAL: Final = Parsed("duration", _positive_duration)
NODE_ID: Final = Parsed("id", parse_id, "raftctl.complete:member_ids")
NODE_IDS: Final = Parsed("ids", _ids, "raftctl.complete:member_ids")


_PEM: Final = click.Path(dir_okay=False, readable=False)

_NODE_OPTIONS: Final = {"sockets": "--socket", "id": "--id", "endpoints": "--endpoint"}
"""The options that select the node."""


def _store(ctx: click.Context, param: click.Parameter, value: Any) -> Any:
    """Store a global option in the settings; the last one on the command line wins."""
    assert param.name is not None
    source = ctx.get_parameter_source(param.name)
    if value is None or source in (None, ParameterSource.DEFAULT):
        return value
    settings: Settings = ctx.find_root().obj
    name = param.name.removeprefix("global_")
    if name == "json":
        if value:
            settings.output = "json"
            settings.sources["output"] = source
        return value
    if name == "endpoints":
        value = tuple(url for urls in value for url in urls)
    repeated = name in _NODE_OPTIONS and settings.sources.get(name) is ParameterSource.COMMANDLINE
    if repeated and getattr(settings, name) != value:
        settings.warnings.append(
            f"{_NODE_OPTIONS[name]} after the command replaces the one before it"
        )
    settings.sources[name] = source
    setattr(settings, name, value)
    flags = [
        each for each in _NODE_OPTIONS if settings.sources.get(each) is ParameterSource.COMMANDLINE
    ]
    if len(flags) > 1:
        raise click.UsageError(
            f"give either {_NODE_OPTIONS[flags[0]]} or {_NODE_OPTIONS[flags[1]]}", ctx
        )
    # A flag has priority over the environment, also over the other ways to name a node.
    if flags and flags != ["sockets"]:
        settings.sockets = ()
    if flags and flags != ["endpoints"]:
        settings.endpoints = ()
    if flags == ["endpoints"]:
        settings.id = None
    return value


def _ignore_case(type: click.ParamType[Any] | None) -> None:
    if isinstance(type, click.Choice):
        type.case_sensitive = False


def argument(metavar: str = "", type: click.ParamType[Any] | None = None, **attrs: Any) -> Any:
    """Declare a parameter of a command as an argument.

    ``metavar`` is its name in the help: in brackets if it is optional, with dots if it may be
    repeated. If it is empty, the help shows the choices.
    """
    _ignore_case(type)
    attrs.setdefault("nargs", -1 if "..." in metavar else 1)
    attrs.setdefault("required", not metavar.startswith("["))
    return lambda name: click.Argument([name], type=type, metavar=metavar or None, **attrs)


def option(usage: str, help: str, type: click.ParamType[Any] | None = None, **attrs: Any) -> Any:
    """Declare a parameter of a command as an option.

    ``usage`` has its names and its metavar, as in ``-n, --limit N``. An option with neither a
    metavar nor a type is a flag.
    """
    _ignore_case(type)
    words = usage.split()
    names = [word.rstrip(",") for word in words if word.startswith("-")]
    attrs["metavar"] = words[-1] if len(words) > len(names) else None
    attrs.setdefault("show_default", bool(attrs.get("default")))
    if type is None and attrs["metavar"] is None and not attrs.get("count"):
        attrs["is_flag"] = True

    def make(name: str, kind: Callable[..., click.Option] = click.Option) -> click.Option:
        return kind([*names, name], help=help, type=type, **attrs)

    return make


WATCH: Final = option(
    "-w, --watch [TIME]",
    "Repeat every TIME until Ctrl-C; default 2s.",
    INTERVAL,
    is_flag=False,
    flag_value=2.0,
)


class GlobalOption(click.Option):
    """An option that every command takes; its value is stored in ``Settings``."""

    def __init__(self, names: list[str], **attrs: Any) -> None:
        super().__init__(
            names, callback=_store, expose_value=False, allow_from_autoenv=False, **attrs
        )


_FROM_ENVIRONMENT: Final = {
    "sockets": "SOCKET",
    "id": "ID",
    "endpoints": "ENDPOINT",
    "cacert": "CACERT",
    "cert": "CERT",
    "key_file": "KEY_FILE",
    "output": "OUTPUT",
    "timeout": "TIMEOUT",
    "color": "COLOR",
}

_FOR_CHILDREN: Final = ("TOKEN", "LOCK_KEY")
"""The variables that ``raftctl lock`` sets for its command, which may run raftctl again."""


def unknown_variables(commands: Iterable[str]) -> Iterator[str]:
    """Yield a warning for each ``RAFTCTL_`` variable that no option reads."""
    known = [f"{ENV_PREFIX}_{name}" for name in (*_FROM_ENVIRONMENT.values(), *_FOR_CHILDREN)]
    # click reads the options of a command from variables such as RAFTCTL_KV_RANGE_LIMIT.
    own = tuple(f"{ENV_PREFIX}_{name.upper().replace('-', '_')}_" for name in commands)
    for name, value in os.environ.items():
        if name.startswith(f"{ENV_PREFIX}_") and value and not name.startswith(own):
            if name in known:
                continue
            import difflib

            close = difflib.get_close_matches(name, known, n=1, cutoff=0.8)
            yield f"the variable {name} is not used" + (f"; is it {close[0]}?" if close else "")


def global_options(*, root: bool) -> list[click.Parameter]:
    """Make the global options.

    Only those of the root read the environment. Otherwise a variable would override a flag that
    precedes the subcommand.
    """
    declared = {
        "sockets": option(
            "-s, --socket PATH",
            "Admin socket of a node. If given several times, the first that answers is used.",
            Parsed("path", str, "raftctl.complete:sockets"),
            multiple=True,
        ),
        "id": option("--id N", "Use the node on this host that has this id.", NODE_ID),
        "endpoints": option(
            "--endpoint URL",
            "Client port of a node on any host, such as https://db1:2379. Give several for "
            "failover.",
            Parsed("url", _endpoints),
            multiple=True,
        ),
        "cacert": option(
            "--cacert FILE", "With --endpoint: the CA of the nodes' certificates.", _PEM
        ),
        "cert": option("--cert FILE", "With --endpoint: this client's certificate.", _PEM),
        "key_file": option("--key-file FILE", "With --endpoint: the private key of --cert.", _PEM),
        "output": option(
            "-o, --output",
            "Text with aligned columns, one JSON object, JSON lines, or plain text.",
            click.Choice(FORMATS),
        ),
        "json": option("--json", "Short for --output json."),
        "timeout": option(
            "--timeout TIME",
            "How long to wait for the answer, such as 500ms or 2m.  [default: 5s]",
            DURATION,
        ),
        "no_forward": option(
            "--no-forward", "Fail with NOT_LEADER instead of forwarding the request to the leader."
        ),
        "yes": option("-y, --yes", "Do not ask for confirmation."),
        "quiet": option("-q, --quiet", "Print only the answer."),
        "verbose": option("-v, --verbose", "Print more details.", count=True),
        "color": option(
            "--color",
            "Colour the text. auto: on a terminal, unless NO_COLOR is set.",
            click.Choice(["auto", "always", "never"]),
        ),
    }
    made = []
    for name, make in declared.items():
        kind: Callable[..., click.Option] = GlobalOption
        if root and name in _FROM_ENVIRONMENT:
            variable = f"{ENV_PREFIX}_{_FROM_ENVIRONMENT[name]}"
            kind = partial(GlobalOption, envvar=variable, show_envvar=True)
        made.append(make(f"global_{name}", kind))
    return made
