"""Generators of the manual. CONTRIBUTING.md describes the format of a page.

pages.py     finds the pages, and refreshes the parts between their markers
commands.py  commands and options, from the declarations of raftctl and raftd
tables.py    settings, metrics, events, limits, requests and error codes
python.py    the Python reference, from signatures and docstrings
text.py      Markdown helpers
roff.py      a reference page as man(7) source
html.py      the manual as web pages
"""
