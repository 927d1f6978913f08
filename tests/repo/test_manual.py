"""The manual is up to date, complete, valid roff, and its links resolve."""

from __future__ import annotations

import functools
import importlib
import inspect
import pkgutil
import re
import subprocess
from collections.abc import Iterator
from pathlib import Path

import click
import pytest

from man.tools import pages, python
from man.tools.text import MAN, anchors, parse
from raftctl.cli import cli
from raftd.cli import main as raftd_command
from raftd.config.options import OPTIONS
from raftd.consensus.causes import Cause
from raftwire import limits
from tests.harness.needs import needs
from tests.repo.tree import ROOT, project_files

REFERENCE_PAGES = [page for page in pages.pages() if pages.is_reference(page)]
DOCUMENTS = [path for path in project_files() if path.suffix == ".md"]
STALE = "is not up to date: run `make manual`"


def label(path):
    return str(path.relative_to(ROOT))


def whole_manual():
    return "\n".join(page.read_text() for page in pages.pages())


@pytest.mark.parametrize("page", pages.pages(), ids=label)
def test_generated_parts_are_up_to_date(page):
    assert page.read_text() == pages.refresh(page.read_text()), f"{page.name} {STALE}"


@pytest.mark.parametrize("page", REFERENCE_PAGES, ids=label)
def test_roff_page_is_up_to_date(page):
    roff = page.with_suffix("")
    assert roff.exists(), f"{roff.name} {STALE}"
    assert roff.read_text() == pages.generated_files(page)[roff], f"{roff.name} {STALE}"


def test_every_roff_page_has_a_source():
    assert set(MAN.glob("*.[1-8]")) <= {page.with_suffix("") for page in REFERENCE_PAGES}


def test_completions_are_up_to_date():
    for path, text in pages.completions().items():
        assert f"_{path.stem.upper()}_COMPLETE" in text
        assert path.read_text() == text, f"{path.name} {STALE}"


@needs("mandoc")
@pytest.mark.parametrize("page", REFERENCE_PAGES, ids=label)
def test_mandoc_reports_no_warnings(page):
    source = pages.generated_files(page)[page.with_suffix("")]
    done = subprocess.run(
        ["mandoc", "-Tlint", "-Wwarning"], input=source, capture_output=True, text=True, check=False
    )
    assert done.stdout + done.stderr == ""


def leaf_commands(group, path) -> Iterator[tuple[str, click.Command]]:
    context = click.Context(group)
    for name in group.list_commands(context):
        command = group.get_command(context, name)
        if isinstance(command, click.Group):
            yield from leaf_commands(command, f"{path} {name}")
        else:
            yield f"{path} {name}", command


def test_every_command_is_described_with_its_options():
    manual = whole_manual()
    for name, command in leaf_commands(cli, "raftctl"):
        assert command.help, f"{name} has no help"
        assert "\\b" not in command.help, f"{name}: click needs a backspace, not \\b"
        section = re.search(rf"^#+ {name}\n(.*?)(?=^#+ raftctl |<!-- end)", manual, re.M | re.S)
        assert section, f"no page describes {name}"
        for option in command.params:
            if isinstance(option, click.Option) and not option.hidden:
                assert option.help, f"{name} {option.opts[0]} has no help"
                assert all(f"`{flag}" in section[1] for flag in option.opts), (name, option.opts)


def test_every_option_of_raftd_is_described():
    daemon, file = (MAN / "raftd.8.md").read_text(), (MAN / "raftd.toml.5.md").read_text()
    for param in raftd_command.params:
        assert param.hidden or all(f"`{flag}" in daemon for flag in param.opts), param.opts
    for option in OPTIONS:
        assert f"`{option.env_name}`" in daemon
        assert f"`{option.key.partition('.')[2]}` | `--{option.flag_name}`" in file


@pytest.mark.parametrize("package", ["raft", "raftwire", "raftd"])
def test_every_public_class_has_a_reference(package):
    names = re.findall(r"<!-- begin (?:python|methods) ([\w.]+) ", whole_manual())
    described = [pkgutil.resolve_name(name) for name in names]
    module = importlib.import_module(package)
    public = {name: getattr(module, name) for name in module.__all__}
    missing = {n for n, item in public.items() if inspect.isclass(item) and item not in described}
    assert missing - {"AsyncClient", "AsyncKv"} == set()  # Described with their blocking twins.


def test_every_limit_is_described():
    constants = {name for name in vars(limits) if name.isupper()} - {"KIB", "MIB", "GIB"}
    constants.discard("TYPE_CHECKING")
    assert set(python.attribute_docs(limits)) == constants, "a limit needs a #: comment"


@pytest.mark.parametrize(
    "name",
    ["options raftctl", "exit-codes", "environment", "metrics", "kv-refusals", "events", "limits"],
)
def test_the_table_is_in_the_manual(name):
    assert f"<!-- begin {name} " in whole_manual()


def test_every_cause_is_listed_and_has_advice():
    page = (MAN / "raftd-troubleshooting.7.md").read_text()
    advice, found, _ = page.partition("<!-- begin causes -->")
    assert found
    assert [cause for cause in Cause if f"`{cause}`" not in advice] == []


def links(document: Path) -> Iterator[str]:
    for node in parse(document.read_text()).walk():
        if node.type in ("link", "image"):
            target = str(node.attrs.get("href") or node.attrs["src"])
            if not re.match(r"[a-z]+:", target):
                yield target


@functools.cache
def anchors_of(document: Path) -> list[str]:
    return anchors(parse(document.read_text()))


@pytest.mark.parametrize("document", DOCUMENTS, ids=label)
def test_links_resolve(document):
    broken = []
    for link in set(links(document)):
        name, _, anchor = link.partition("#")
        target = document.parent / name if name else document
        if not target.exists() or (anchor and anchor not in anchors_of(target.resolve())):
            broken.append(link)
    assert broken == []


def test_the_index_links_to_every_page():
    linked = {link.partition("#")[0] for link in links(MAN / "README.md")}
    assert {page.name for page in MAN.glob("*.md")} - linked == {"README.md"}


@pytest.mark.long
def test_the_site_has_every_page_a_search_and_no_broken_link(tmp_path):
    subprocess.run(["make", "html", f"HTML={tmp_path}"], cwd=ROOT, check=True)
    texts = {page: page.read_text() for page in tmp_path.rglob("*.html")}
    assert {page.stem for page in MAN.glob("*.md")} <= {page.stem for page in texts}
    assert "no_quorum" in (tmp_path / "searchindex.js").read_text()
    for page, text in texts.items():
        for name, anchor in set(re.findall(r'(?:href|src)="([^"#:?]*)(?:#([^"]*))?["?]', text)):
            target = (page.parent / name).resolve() if name else page
            assert target.is_file(), f"{page.name}: {name}"
            assert not anchor or f'id="{anchor}"' in texts[target], f"{page.name}: {name}#{anchor}"


def test_the_changelog_and_the_manual_have_the_version_of_the_package():
    changelog = (ROOT / "CHANGELOG.md").read_text()
    assert re.findall(r"^## \[?(\d[\w.]*)", changelog, re.MULTILINE)[0] == pages.version()
    assert set(re.findall(r"raftd-([\d.]+)-py3", whole_manual())) == {pages.version()}
