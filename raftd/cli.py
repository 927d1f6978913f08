"""The ``raftd`` command: its options come from the table in options.py."""

import gc
import json
import os
import signal
import sys
import textwrap
from collections.abc import Iterable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

import click

from raftd.config.daemon_config import ConfigError, DaemonConfig, Damage, load
from raftd.config.options import BY_KEY, OPTIONS, Option
from raftd.config.subjects import by_subject
from raftd.version import __version__

EXIT_USAGE = 2


def _click_option(option: Option) -> click.Option:
    text = option.help
    if option.default not in (None, "", (), {}) and "Default" not in text:
        shown = option.shown(option.default)
        text += f"  [default: {str(shown).lower() if option.switch else shown}]"
    text += f"  [{option.env_name}; {option.key}]"
    flag = f"--{option.flag_name}"
    if option.switch:
        return click.Option(
            [f"{flag}/--no-{option.flag_name}", option.name], default=None, help=text
        )
    return click.Option(
        [flag, option.name],
        metavar=option.kind.metavar,
        multiple=True,  # Also lets `_flags` warn of a repeated option.
        help=text,
    )


def _flags(given: Mapping[str, Any]) -> tuple[dict[str, Any], list[str]]:
    """Return the options that are on the command line, and warnings of those given twice."""
    flags, warnings = {}, []
    for option in OPTIONS:
        value = given[option.name]
        if value is None or value == ():
            continue
        if not (option.switch or option.repeatable):
            *earlier, value = value
            if set(earlier) - {value}:
                warnings.append(f"--{option.flag_name} is given more than once; {value} is used")
        flags[option.name] = value
    return flags, warnings


def _warn(warnings: Iterable[str]) -> None:
    for text in warnings:
        click.echo(f"raftd: warning: {text}", err=True)


def _run(
    *,
    config_file: str | None,
    check_config: bool,
    print_config: bool,
    origin: bool,
    as_json: bool,
    sample_config: bool,
    **given: Any,
) -> None:
    flags, warnings = _flags(given)
    if not print_config:
        unused = [flag for flag, used in (("--origin", origin), ("--json", as_json)) if used]
        warnings += [f"{flag} has no effect without --print-config" for flag in unused]
    if sample_config:
        if flags or config_file is not None or check_config or print_config:
            warnings.append("--sample-config prints the defaults; other options are not used")
        _warn(warnings)
        click.echo(sample())
        return
    if config_file == "":
        warnings.append("--config is empty, and names no file")
    if not (check_config or print_config):
        # They would kill the process until the daemon has its handlers, after the slow imports.
        mask = signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGHUP, signal.SIGUSR1})
        context = click.get_current_context()
        context.call_on_close(lambda: signal.pthread_sigmask(signal.SIG_SETMASK, mask))
        gc.disable()  # Collections would take a fifth of these imports; the daemon enables them.
        context.call_on_close(gc.enable)
    settings: DaemonConfig | None = None
    try:
        settings = load(flags, file=Path(os.path.expanduser(config_file)) if config_file else None)
        settings.warnings += tuple(warnings)
        if check_config or not print_config:
            from raftd.check_config import check_environment, check_start

            # A real start finds the other problems itself, and has an exit status for each.
            problems = check_environment(settings)
            problems += check_start(settings) if check_config else []
            if problems:
                raise ConfigError(*problems)
    except ConfigError as error:
        from raftd.telemetry.logger import in_journal, with_priority

        if not (check_config or print_config):
            _note_refusal(error, settings, flags)
        for problem in error.problems:
            line = f"raftd: {problem}"
            click.echo(with_priority("error", line) if in_journal(sys.stderr) else line, err=True)
        if check_config and print_config and as_json:
            # On a line of its own: the module of a state machine may have printed something.
            click.echo(f"\n{_problems_as_json(error)}")
        sys.exit(EXIT_USAGE)
    if print_config or check_config:
        _warn(settings.warnings)  # A start logs them.
    if print_config:
        click.echo(_as_json(settings, origin) if as_json else _as_toml(settings, origin))
        return
    if check_config:
        click.echo(f"the configuration of node {settings.node_id} is valid")
        return
    # Imported late: --help and --print-config need neither RocksDB nor an event loop.
    from raftd.daemon import run

    sys.exit(run(settings))


def _note_refusal(
    error: ConfigError, settings: DaemonConfig | None, flags: Mapping[str, Any]
) -> None:
    """Leave the reason for doctor, which as root may read a file that this process cannot."""
    from raftd.process.stopped import note_stop
    from raftd.service.unix_socket import SocketInUse, is_stale

    given = flags.get("admin_socket") or os.environ.get("RAFTD_ADMIN_SOCKET")
    if socket := settings.admin_socket if settings else given:
        with suppress(SocketInUse, OSError):
            is_stale(Path(socket))  # Raises if another process runs there.
            note_stop(Path(socket), EXIT_USAGE, "; ".join(error.problems), "")


def _as_toml(config: DaemonConfig, origin: bool) -> str:
    lines: list[str] = []
    for section, content in config.shown().items():
        lines += ["", f"[{section}]"]
        for key, value in content.items():
            where = config.origins[BY_KEY[f"{section}.{key}"].name]
            if value is None:
                lines += [f"# {key} is not set"] if origin else []
                continue
            line = f"{key} = {_toml(value)}"
            lines.append(f"{line}  # {where}" if origin else line)
    return "\n".join(lines).strip()


def _as_json(config: DaemonConfig, origin: bool) -> str:
    """Return the settings as one JSON object; with their origins, each is an object itself."""
    document = config.shown()
    for option in OPTIONS if origin else ():
        section, _, key = option.key.partition(".")
        document[section][key] = {
            "value": document[section][key],
            "default": option.shown(option.default),
            "origin": config.origins[option.name],
            "reloadable": option.reload,
        }
    return json.dumps(document, indent=2)


def _problems_as_json(error: ConfigError) -> str:
    problems = [
        {"cause": "damage" if isinstance(problem, Damage) else "settings", "text": problem}
        for problem in error.problems
    ]
    return json.dumps({"problems": problems})


def sample() -> str:
    """Return a file with every key, explained and commented out, at its default."""
    lines = [
        "# Settings of raftd, in TOML. Every key is here, at its default; take away the # to set",
        "# it. A flag wins over the environment, the environment over this file.",
        "# Durations are written as 100ms, 5s, 2m; sizes as 64MiB. See raftd.toml(5).",
    ]
    section = ""
    for option in OPTIONS:
        if option.section != section:
            section = option.section
            lines += ["", f"[{section}]"]
        key = option.key.partition(".")[2]
        again = " Read again on SIGHUP." if option.reload else ""
        lines.append("")
        lines += textwrap.wrap(
            f"{option.help}{again}", 92, initial_indent="# ", subsequent_indent="# "
        )
        value = option.shown(option.default)
        lines.append(
            f"#{key} = {_EXAMPLES[option.key] if value in (None, {}, []) else _toml(value)}"
        )
    return "\n".join(lines)


_EXAMPLES = {
    "node.id": "1",
    "node.data_dir": '"/var/lib/raftd/1"',
    "cluster.peers": '{ "1" = "10.0.0.1:7001", "2" = "10.0.0.2:7001", "3" = "10.0.0.3:7001" }',
    "cluster.join": '["10.0.0.1:7001"]',
    "listen.peer": '"0.0.0.0:7001"',
    "listen.advertise": '"10.0.0.1:7001"',
    "tls.cert": '"/etc/raftd/node-1.crt"',
    "tls.key": '"/etc/raftd/node-1.key"',
    "tls.ca": '"/etc/raftd/ca.crt"',
    "tls.crl": '"/etc/raftd/ca.crl"',
    "admin.socket": '"/run/raftd/1.sock"',
    "admin.group": '"raftd"',
    "admin.readonly_group": '"monitoring"',
    "http.listen": '"127.0.0.1:7080"',
    "client.listen": '"0.0.0.0:2379"',
    "client.advertise": '"https://db1.example.com:2379"',
    "client.ca": '"/etc/raftd/client-ca.crt"',
    "log.file": '"/var/log/raftd/1.log"',
}
"""Example values for keys that have no default."""


def _toml(value: Any) -> str:
    if isinstance(value, dict):
        return "{ " + ", ".join(f'"{key}" = {_toml(item)}' for key, item in value.items()) + " }"
    if isinstance(value, list):
        return "[" + ", ".join(_toml(item) for item in value) + "]"
    # JSON strings, numbers and booleans are valid TOML, except that TOML must escape DEL.
    return json.dumps(value).replace("\x7f", "\\u007f")


class GroupedCommand(click.Command):
    """A command whose help lists the options by subject."""

    def groups(self, ctx: click.Context) -> dict[str, list[click.Parameter]]:
        """Return the options of each subject."""
        params = {max(param.opts, key=len): param for param in self.get_params(ctx)}
        return {
            name: [params[flag] for flag in flags] for name, flags in by_subject(params).items()
        }

    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        for subject, params in self.groups(ctx).items():
            with formatter.section(subject):
                formatter.write_dl([row for param in params if (row := param.get_help_record(ctx))])


main = GroupedCommand(
    "raftd",
    callback=_run,
    params=[
        *map(_click_option, OPTIONS),
        click.Option(
            ["--config", "config_file"],
            metavar="FILE",
            help="Settings in TOML; flags and environment win over it.  [RAFTD_CONFIG]",
        ),
        click.Option(
            ["--check-config"],
            is_flag=True,
            help="Check the settings, files, data directory and ports as a start would, and "
            "exit: 0 fine, 2 not. To find damaged data, use raftctl offline check.",
        ),
        click.Option(["--print-config"], is_flag=True, help="Print the settings and exit."),
        click.Option(
            ["--origin"],
            is_flag=True,
            help="With --print-config: show where each value comes from.",
        ),
        click.Option(
            ["--json", "as_json"], is_flag=True, help="With --print-config: as one JSON object."
        ),
        click.Option(
            ["--sample-config"],
            is_flag=True,
            help="Print a file with every key, explained, and exit.",
        ),
    ],
    help=(
        "Run one node of a Raft cluster, with a replicated log and a key-value store on RocksDB. "
        "Use raftctl to work with it.\n\n"
        "\b\nStart each of the first members with its id and the same list of peers:\n"
        "  raftd --id 1 --peers 1=127.0.0.1:7001,2=127.0.0.1:7002,3=127.0.0.1:7003\n\n"
        "Exit status: 0 stopped as asked, 1 failed, 2 bad settings, 4 not this node's data, "
        "9 corrupt data, 70 an internal error or an entry that this node cannot apply, "
        "71 a limit of the host is reached, 73 the file system is read-only, 74 the disk is "
        "full or has failed, 75 the data directory is in use, 77 permission to the data is denied."
    ),
    context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 100},
)
main = click.version_option(__version__, prog_name="raftd")(main)
