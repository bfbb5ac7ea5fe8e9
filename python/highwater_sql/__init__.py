"""Highwater, a stream processor. This package installs the program `highwater`, and tells where it is."""

from importlib import metadata
from pathlib import Path

__all__ = ["__version__", "program"]

__version__ = metadata.version("highwater-sql")


def program() -> Path:
    """The program that was installed with this module, whether or not its folder is on the path."""
    for file in metadata.files("highwater-sql") or []:
        if file.name == "highwater" and (path := Path(file.locate()).resolve()).is_file():
            return path
    raise FileNotFoundError("the program of the package highwater-sql is gone: install its wheel again")
