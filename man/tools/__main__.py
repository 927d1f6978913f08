"""Refreshes the manual: ``python -m man.tools [PAGE...]``."""

from __future__ import annotations

import os
from pathlib import Path

import click

from man.tools import pages
from man.tools.text import PageError


@click.command(context_settings={"help_option_names": ["-h", "--help"]})
@click.argument("chosen", metavar="[PAGE]...", nargs=-1, type=click.Path(True, path_type=Path))
@click.option("--no-roff", is_flag=True, help="Write only the Markdown files.")
def main(chosen: tuple[Path, ...], no_roff: bool) -> None:
    """Refresh the generated parts of each PAGE (a Markdown file) and write its roff form.

    Without PAGE: all pages, and the shell completions.
    """
    files = {} if chosen or no_roff else pages.completions()
    for page in chosen or pages.pages():
        if page.suffix != ".md":
            raise click.UsageError(f"{page} is not a Markdown file")
        try:
            generated = pages.generated_files(page)
        except PageError as error:
            raise click.ClickException(str(error)) from error
        files |= {page: generated[page]} if no_roff else generated
    for path, text in files.items():
        if not path.exists() or path.read_text() != text:
            path.write_text(text)
            click.echo(f"wrote {os.path.relpath(path)}")


if __name__ == "__main__":
    main()
