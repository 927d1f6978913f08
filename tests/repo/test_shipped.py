"""Manual pages and completions: up to date, complete, and without warnings of mandoc."""

from __future__ import annotations

import re
import shlex
import subprocess
import tomllib
from collections.abc import Iterator
from pathlib import Path

import click
import pytest

from raftctl.cli import cli
from raftctl.command import Group
from raftctl.errors import EXIT_MEANINGS
from raftctl.options import Settings
from raftd.cli import main as raftd_command
from raftd.config.options import OPTIONS
from raftd.telemetry.events import NAMES
from raftwire import limits
from tests.harness.needs import needs
from tests.repo import shipped

MADE = shipped.files()
PAGES = sorted(path for path in MADE if path.startswith("man/"))


@pytest.mark.parametrize("path", sorted(MADE))
def test_generated_files_are_up_to_date(path: str) -> None:
    on_disk = shipped.ROOT / path
    assert on_disk.exists(), "run: python -m tests.repo.shipped"
    assert on_disk.read_text() == MADE[path], "run: python -m tests.repo.shipped"


def test_every_page_has_a_source() -> None:
    on_disk = {f"man/{p.name}" for p in (shipped.ROOT / "man").iterdir() if p.is_file()}
    assert on_disk == set(PAGES)


def plain(path: str) -> str:
    """Return the source of a page without escapes."""
    return MADE[path].replace("\\-", "-").replace("\\&", "").replace('"', "")


def leaves(
    group: Group, path: tuple[str, ...] = ()
) -> Iterator[tuple[tuple[str, ...], click.Command]]:
    context = click.Context(group)
    for name in group.list_commands(context):
        command = group.get_command(context, name)
        assert command is not None
        if isinstance(command, Group):
            yield from leaves(command, (*path, name))
        else:
            yield (*path, name), command


COMMANDS = dict(leaves(cli))


@pytest.mark.parametrize("path", sorted(COMMANDS), ids=" ".join)
def test_every_command_and_option_is_in_the_manual(path: tuple[str, ...]) -> None:
    page = f"man/raftctl-{path[0]}.1"
    page = page if len(path) > 1 and page in MADE else "man/raftctl.1"
    text = plain(page)
    head = re.search(rf"^\.It Ic {re.escape(' '.join(path))}( |$)", text, re.MULTILINE)
    assert head, f"{page} does not describe it"
    body = text[head.end() :]
    for param in COMMANDS[path].params:
        if isinstance(param, click.Option):
            for name in param.opts:
                assert f"Fl {name.removeprefix('-')} " in body.replace("\n", " \n")
            assert param.help, f"{name} has no help"


def test_every_command_has_help() -> None:
    for path, command in COMMANDS.items():
        assert command.help, path
        assert "\\b" not in command.help, f"{path}: click reads the character, not the two"
        assert command.help.strip().splitlines()[0].endswith((".", ":", "(30s).")), path


def test_global_options_exit_codes_and_environment_are_in_the_manual() -> None:
    text = plain("man/raftctl.1")
    for param in cli.get_params(click.Context(cli)):
        for name in param.opts:
            if name not in ("-h", "--help"):
                assert f"Fl {name.removeprefix('-')}" in text
        if param.envvar:
            assert f".It Ev {param.envvar}" in text
    for code in EXIT_MEANINGS:
        assert f".It {int(code)}\n" in text


def test_every_option_key_and_variable_of_raftd_is_in_the_manual() -> None:
    daemon, file = plain("man/raftd.8"), plain("man/raftd.toml.5")
    for param in raftd_command.params:
        for name in [*param.opts, *param.secondary_opts]:
            if name not in ("-h", "--help"):
                assert f"Fl {name.removeprefix('-')}" in daemon
    for option in OPTIONS:
        assert f"[{option.env_name};" in daemon
        section, _, key = option.key.partition(".")
        assert f".Ss Section {section}\n" in file
        assert f".It Cm {key}\n" in file


@needs("mandoc")
@pytest.mark.parametrize("path", PAGES)
def test_mandoc_reports_no_warnings(path: str) -> None:
    done = subprocess.run(
        ["mandoc", "-Tlint", "-Wstyle", str(shipped.ROOT / path)],
        capture_output=True, text=True, check=False,
    )  # fmt: skip
    # References to pages of this manual are valid, even if the pages are not installed.
    ours = {Path(page).name for page in PAGES}
    found = []
    for line in done.stdout.splitlines():
        named = re.search(r"referenced manual not found: Xr (\S+) (\d)", line)
        if not (named and f"{named[1]}.{named[2]}" in ours):
            found.append(line)
    assert found == []


@needs("mandoc")
def test_the_manual_as_web_pages(tmp_path: Path) -> None:
    subprocess.run(["make", "-s", "html", f"HTML={tmp_path}"], cwd=shipped.ROOT, check=True)
    pages = {path.name for path in tmp_path.iterdir()}
    assert {"index.html", *(f"{Path(page).name}.html" for page in PAGES)} <= pages
    for page in tmp_path.glob("*.html"):
        links = re.findall(r'href="([^"#]+)', page.read_text())
        assert set(links) <= pages, page.name
    # The first page has links to all others.
    assert pages - {"index.html"} <= {
        "raftd-intro.7.html", *re.findall(r'href="([^"#]+)', (tmp_path / "index.html").read_text())
    }  # fmt: skip


def test_version_changelog_and_manual_agree() -> None:
    changelog = (shipped.ROOT / "CHANGELOG.md").read_text()
    assert re.findall(r"^## \[(\d.*?)\]", changelog, re.MULTILINE)[0] == shipped.VERSION
    sections = [part.partition("\n## ")[0] for part in changelog.split("\n## ")[1:]]
    for text in sections:
        headings = re.findall(r"^### .*", text, re.MULTILINE)
        assert len(headings) == len(set(headings))
        entries = re.findall(r"^- .*", text, re.MULTILINE)
        assert len(entries) == len(set(entries))
    assert f"raftd-{shipped.VERSION}-py3" in (shipped.SOURCES / "raftd-operations.7.md").read_text()


def test_what_is_installed_has_the_versions_that_were_tested() -> None:
    def versions(path: str) -> dict[str, str]:
        found = re.findall(r"^([\w.-]+)==(\S+)", (shipped.ROOT / path).read_text(), re.MULTILINE)
        return dict(found)

    installed = versions("raftd/deploy/requirements.txt")
    assert installed.items() <= versions("requirements.lock").items()
    project = tomllib.loads((shipped.ROOT / "pyproject.toml").read_text())["project"]
    assert {re.split(r"[^\w-]", one)[0] for one in project["dependencies"]} <= installed.keys()


def test_completion_scripts_name_their_program() -> None:
    for path, text in MADE.items():
        if path.startswith("completions/"):
            program = Path(path).stem
            assert f"_{program.upper()}_COMPLETE" in text


def test_the_wheel_installs_all_generated_files() -> None:
    project = tomllib.loads((shipped.ROOT / "pyproject.toml").read_text())
    wheel = project["tool"]["hatch"]["build"]["targets"]["wheel"]
    shared = set(wheel["shared-data"])
    # Files in a package that are not for Python: systemd units and a dashboard.
    others = {path for path in shared if path.startswith("raftd/")}
    assert shared - others == set(MADE)
    assert all((shipped.ROOT / path).is_file() for path in others)


def test_every_metric_event_and_limit_is_in_the_manual() -> None:
    daemon = plain("man/raftd.8")
    metrics = shipped.metric_names()
    assert {"raftd_has_leader", "raftd_proposals_total", "raftd_tls_not_after_seconds"} <= set(
        metrics
    )
    for name in metrics:
        assert f".It Li {name}\n" in daemon
    for name in NAMES:
        assert f".It Qo {name} Qc " in daemon
    constants = {name for name in vars(limits) if name.isupper()} - {"KIB", "MIB"}
    assert set(shipped.limit_names()) == constants, "the comment of a limit must start with #:"
    assert daemon.count("\n.It", daemon.index(".Sh LIMITS"), daemon.index(".Sh MONITORING")) == len(
        constants
    )


def examples() -> Iterator[tuple[str, list[str]]]:
    """Return every raftctl and raftd command line that README and manual show."""
    readme = (shipped.ROOT / "README.md").read_text()
    blocks = [("README.md", b) for b in re.findall(r"```(?:sh|console)\n(.*?)```", readme, re.S)]
    for page in PAGES:
        text = MADE[page].replace("\\-", "-").replace("\\e\n", "\\\n")
        blocks += [
            (page, b) for b in re.findall(r"^\.Bd -literal.*?\n(.*?)^\.Ed", text, re.S | re.M)
        ]
    for place, block in blocks:
        for line in block.replace("\\\n", " ").splitlines():
            found = re.match(r"\s*(?:[$#] )?(raftctl|raftd) (?=[a-z-])(.*)", line)
            if found:
                shown = re.split(r"\s+(?:#|\|\|?|&&|&|>)(?:\s|$)", found[0].lstrip(" $#"))[0]
                yield place, shlex.split(shown)


@pytest.mark.parametrize(
    ("place", "words"), [pytest.param(p, w, id=f"{p}:{' '.join(w)}") for p, w in examples()]
)
def test_examples_are_valid_command_lines(place: str, words: list[str]) -> None:
    """The command line is parsed, but not run."""
    command: click.Command = cli if words[0] == "raftctl" else raftd_command
    context = click.Context(command, info_name=words[0], resilient_parsing=True, obj=Settings())
    rest = words[1:]
    while True:
        parser = command.make_parser(context)
        if isinstance(command, Group):
            parser.allow_interspersed_args = False
        _, rest, _ = parser.parse_args(rest)
        if not isinstance(command, Group):
            break
        assert rest, f"{place}: {words} ends in a group"
        name = rest.pop(0)
        found = command.get_command(context, name)
        assert found is not None, f"{place}: there is no command {name}"
        context = click.Context(found, info_name=name, parent=context, resilient_parsing=True)
        command = found


def test_there_are_examples() -> None:
    assert len(list(examples())) > 60
