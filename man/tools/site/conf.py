"""Settings of Sphinx, which writes the manual as a site: `make html`.

The source folder is the repository, so that the manual's links to the changelog, the designs and
the code have a target. The pages stay plain Markdown, which a git host shows just as well.
"""

import re
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
INDEX = "man/README"
_DESCRIPTIONS = ("README.md", "DESIGN.md", "__init__.py")

project = "raftd"
extensions = ["myst_parser"]
root_doc = INDEX
include_patterns = ["*.md", "man/*.md", "common/**.md", "raftd/**.md", "tests/**.md"]
exclude_patterns = [".*", "dist"]
myst_heading_anchors = 6
highlight_language = "none"
# Signatures and transcripts are not complete programs.
suppress_warnings = ["misc.highlighting_failure"]

html_theme = "furo"
html_title = "The raftd manual"
html_show_copyright = False
html_copy_source = False


def _navigation(index: str) -> str:
    """Return a table of contents for each section of the index, with the pages that it links to."""
    seen, found = set(), ""
    for section in index.split("\n## ")[1:]:
        caption = section.partition("\n")[0]
        pages = [page for page in re.findall(r"\]\((\S+\.md)\)", section) if page not in seen]
        seen.update(pages)
        entries = "\n".join(pages)
        found += f"\n```{{toctree}}\n:hidden:\n:caption: {caption}\n\n{entries}\n```\n"
    return found


def _examples() -> str:
    """Return a section that stands for the folder of examples, which a site cannot list."""
    names = sorted(path.name for path in (ROOT / "man/examples").glob("*.py"))
    return "\n## Examples\n\n" + " · ".join(f"[{name}](examples/{name})" for name in names) + "\n"


def _prepare(_app: object, name: str, source: list[str]) -> None:
    """Add the navigation, and let a link to a folder lead to what describes it."""

    def to_file(link: re.Match[str]) -> str:
        if link[1].endswith("examples/"):
            return f"]({link[1].removesuffix('examples/')}README.md#examples)"
        folder = (ROOT / name).parent / link[1]
        names = [one for one in _DESCRIPTIONS if (folder / one).exists()]
        return f"]({link[1]}{names[0]})" if names else link[0]

    text = re.sub(r"\]\(([\w./-]+/)\)", to_file, source[0])
    if name == INDEX:
        source[0] = text + _navigation(text) + _examples()
    else:  # It need not be in the navigation.
        source[0] = f"---\norphan: true\n---\n{text}"


def _write_index(app, _error: object) -> None:
    redirect = f'<meta http-equiv="refresh" content="0; url={INDEX}.html">'
    Path(app.outdir, "index.html").write_text(f"<!doctype html>\n{redirect}\n")


def setup(app) -> None:
    """Register the hooks."""
    app.connect("source-read", _prepare)
    app.connect("build-finished", _write_index)
