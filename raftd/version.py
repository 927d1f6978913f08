"""The version of this package; a test compares it with pyproject.toml."""

# Not read from the installed metadata: importing `importlib.metadata` costs a node 2 MB.
__version__ = "0.4.0"
