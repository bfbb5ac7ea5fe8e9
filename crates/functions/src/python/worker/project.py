"""Imports the user's modules from the folder of their project, under the names that Python would give them."""

from __future__ import annotations

import ast
import importlib
import linecache
import os
import re
import sys
import traceback
from collections.abc import Sequence
from importlib.abc import Loader
from importlib.machinery import ModuleSpec, PathFinder
from importlib.util import decode_source, find_spec, module_from_spec, spec_from_file_location
from pathlib import Path
from types import ModuleType
from typing import Any

# The modules that definitions have named, each run once, so that the functions of a file share its variables.
MODULES: dict[str, ModuleType] = {}
# The folders from which the project's modules are imported.
FOLDERS: list[str] = []
# The names of files that import an installed module of their own name, such as a geohash.py with `import geohash`.
WRAPPERS: set[str] = set()


class ProjectFinder(Loader):
    """Puts the project after the standard library, but before PYTHONPATH and installed packages, which may have an older copy of it.

    It also provides the modules that stored pickles name: the oldest ones number files in the order of loading, and the files of a
    version without a project have substitute names.
    """

    def find_spec(self, name: str, path: Sequence[str] | None, target: ModuleType | None = None) -> ModuleSpec | None:
        if re.fullmatch(r"highwater_(function|code)_\w+", name):
            return ModuleSpec(name, self)
        if path is not None or name in sys.stdlib_module_names or name in WRAPPERS:
            return None
        found = PathFinder.find_spec(name, FOLDERS)
        # A folder without __init__.py may hold mere data, so it is found last, through sys.path.
        return found if found and found.origin else None

    def exec_module(self, module: ModuleType) -> None:
        vars(module)["__getattr__"] = find_pickled


def find_pickled(name: str) -> Any:
    """The class or function `name` of such a module. A number says nothing, so the file that is unpickling is asked first."""
    callers = {id(frame.f_globals) for frame, _ in traceback.walk_stack(sys._getframe())}
    for module in sorted(MODULES.values(), key=lambda module: id(vars(module)) not in callers):
        if name in vars(module) and not name.startswith("__"):
            return vars(module)[name]
    raise AttributeError(name)


def module_of(code: dict[str, Any], source: bytes) -> ModuleType:
    """The module of a `Code` in code.rs."""
    file = code["file"]
    if file not in MODULES:
        # A function that highwater_sql has pickled imports from the path of its script.
        has_project = code["folder"] is not None and b"__highwater_builders__" not in source
        folder = Path(code["folder"]).resolve() if has_project else None
        if folder:
            add_folder(folder)
        if code["kind"] == "module":
            module = importlib.import_module(file)
        elif code["kind"] == "inline" or not folder:
            module = run(substitute_name(file), str(folder / file) if folder else file, source)
        else:
            module = import_file(file, folder, source)
        if path := getattr(module, "__file__", None):
            compile_imports(Path(path), source or None, set())
        MODULES[file] = module
    return MODULES[file]


def add_folder(folder: Path) -> None:
    if str(folder) not in FOLDERS:
        FOLDERS.append(str(folder))
        sys.path.append(str(folder))


def import_file(file: str, folder: Path, source: bytes) -> ModuleType:
    path = Path(os.path.normpath(folder / file))
    root = path.parent
    while root != root.parent and (root / "__init__.py").exists():
        root = root.parent
    add_folder(root)
    # Below the definition, a folder without __init__.py is a namespace package. So a/rules.py and b/rules.py have two names.
    if root == path.parent and path.is_relative_to(folder):
        root = folder
    name = ".".join(path.relative_to(root).with_suffix("").parts).removesuffix(".__init__")
    if re.search(rf"^\s*(import|from)\s+{re.escape(path.stem)}\b", decode_source(source), re.MULTILINE) and not (root / path.stem).is_dir():
        WRAPPERS.add(path.stem)
    if "." in str(path.relative_to(root).with_suffix("")) or not is_name_of(name, path):
        return run(substitute_name(file), str(path), source)
    return sys.modules.get(name) or run(name, str(path), source)


def is_name_of(name: str, path: Path) -> bool:
    """False if `import name` gives another module than that at `path`. This imports its packages."""
    try:
        found = find_spec(name.partition(".")[0])
    except ValueError:
        return False
    if found is None:
        return "." not in name
    if "." in name and any(path.is_relative_to(folder) for folder in found.submodule_search_locations or []):
        found = find_spec(name)
    return found is not None and found.origin == str(path)


def substitute_name(file: str) -> str:
    """A name for a module that has none of its own. Pickles contain it, so it depends on nothing but `file`."""
    return "highwater_code_" + re.sub(r"\W", "_", os.path.normpath(file).strip("<>"))


def run(name: str, file: str, source: bytes) -> ModuleType:
    """Imports a module from the `source` that the plan has the digest of, whatever its file has now."""
    text = decode_source(source)
    linecache.cache[file] = (len(text), None, text.splitlines(keepends=True), file)
    spec = spec_from_file_location(name, file) or ModuleSpec(name, None)
    module = sys.modules[name] = module_from_spec(spec)
    module.__file__ = spec.origin = file
    exec(compile(text, file, "exec", dont_inherit=True), vars(module))
    package, _, member = name.rpartition(".")
    if package:
        setattr(sys.modules[package], member, module)
    return module


def compile_imports(path: Path, source: bytes | None, seen: set[Path]) -> None:
    """Raises the syntax errors of the project's modules that `path` imports. An import inside a function would wait for a row."""
    if path in seen or not (source or (path.suffix == ".py" and path.is_file())):
        return
    seen.add(path)
    for node in ast.walk(ast.parse(source or path.read_bytes(), str(path))):
        if not isinstance(node, (ast.Import, ast.ImportFrom)):
            continue
        level = getattr(node, "level", 0)
        for alias in node.names:
            parts = f"{getattr(node, 'module', None) or ''}.{alias.name}".strip(".").split(".")
            folders = [] if parts[0] in sys.stdlib_module_names else list(map(Path, FOLDERS))
            for folder in path.parents[level - 1 : level] if level else folders:
                for part in parts:
                    compile_imports(folder / f"{part}.py", None, seen)
                    folder /= part
                    compile_imports(folder / "__init__.py", None, seen)


def load_advice(error: BaseException) -> str:
    """The advice for code that has raised `error` while it was loaded."""
    if isinstance(error, ModuleNotFoundError):
        return f"install it for {sys.executable}, or put it beside the definition, from where `highwater submit` sends it"
    if isinstance(error, FileNotFoundError):
        return "open a file of the project as Path(__file__).parent / NAME; if `highwater submit` leaves it out, list it in 'python.files'"
    return "correct its code"


sys.meta_path.insert(0, ProjectFinder())
