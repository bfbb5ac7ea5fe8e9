"""Compares this interpreter's packages with a requirements file or a pyproject.toml.

The argument is the file's name, and standard input has its text in UTF-8. The last line on standard error is the verdict.
"""

import sys

# The files in the current directory are no installed packages.
sys.path[:] = [folder for folder in sys.path if folder]

import importlib
import platform
import re
from collections.abc import Iterator
from importlib import metadata
from typing import Any

UNMET = 3


def library(*names: str) -> Any:
    """The first of these modules that the interpreter has, or that pip brings along."""
    for name in (*names, f"pip._vendor.{names[-1]}"):
        try:
            return importlib.import_module(name)
        except ImportError:
            continue
    sys.exit(f"install the package '{names[-1].partition('.')[0]}' for {sys.executable}")


def listed_in(text: str) -> Iterator[str]:
    """The requirements of a file for `pip install -r`. Options, paths and URLs without a name say nothing about installed packages."""
    for line in re.sub(r"\\\r?\n", " ", text).splitlines():
        line = re.sub(r"(^|\s)#.*", "", line).strip()
        if line and not re.match(r"[-.]|[\w+.:-]*/|\S+\.(whl|zip|tar\.gz)$", line):
            yield re.split(r"\s--", line)[0].strip()


def unmet(text: str, extra: str, seen: set[tuple[str, str]]) -> Iterator[str]:
    """The problems of the requirement `text`, which a package has declared if `extra` names one of its extras."""
    try:
        wanted = library("packaging.requirements").Requirement(text)
    except ValueError:
        sys.exit(f"{text!r} is not a requirement")
    if (text, extra) in seen or (wanted.marker and not wanted.marker.evaluate({"extra": extra})):
        return
    seen.add((text, extra))
    try:
        installed = metadata.distribution(wanted.name)
    except metadata.PackageNotFoundError:
        yield f"{wanted.name}{wanted.specifier} is not installed"
        return
    if not wanted.specifier.contains(installed.version, prereleases=True):
        yield f"{wanted.name}{wanted.specifier} is required, but {installed.version} is installed"
    for name in sorted(wanted.extras):
        for dependency in installed.requires or []:
            yield from unmet(dependency, name, seen)


def problems_of(name: str, content: str) -> Iterator[str]:
    if name.endswith(".toml"):
        project = library("tomllib", "tomli").loads(content).get("project")
        if project is None or "dependencies" in project.get("dynamic", []):
            sys.exit("it does not list its dependencies under [project]")
        requirements = project.get("dependencies", [])
        versions = library("packaging.specifiers").SpecifierSet(project.get("requires-python", ""))
        if not versions.contains(platform.python_version().rstrip("+"), prereleases=True):
            yield f"Python {versions} is required, but this is {platform.python_version()}"
    else:
        requirements = listed_in(content)
    for text in requirements:
        yield from unmet(text, "", set())


if problems := dict.fromkeys(problems_of(sys.argv[1], sys.stdin.buffer.read().decode())):
    print("; ".join(problems), file=sys.stderr)
    sys.exit(UNMET)
