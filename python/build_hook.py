"""Puts the program among the scripts of the wheel, which so serves every version of Python, and says which systems it runs on.

The program is built here, unless HIGHWATER_PROGRAM names one.
"""

import os
import platform
import re
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface

# What the manylinux tags promise that a system has.
SYSTEM_LIBRARIES = re.compile(r"ld-linux.*|lib(c|m|z|gcc_s|dl|rt|pthread)\.so\.\d+")


def build(root: Path) -> Path:
    if not shutil.which("cargo"):
        sys.exit("building Highwater needs Rust (rustup), a C and C++ compiler, make and perl; a wheel needs none of them")
    command = ["cargo", "build", "--locked", "--release", "--bin", "highwater", "--features", "vendored-openssl"]
    subprocess.run(command, cwd=root, check=True)
    return root / os.environ.get("CARGO_TARGET_DIR", "target") / "release" / "highwater"


def platform_tag(program: Path) -> str:
    """The oldest systems that `program` runs on. pip refuses the wheel on others."""
    machine = platform.machine()
    if sys.platform == "darwin":
        return f"macosx_11_0_{machine}"
    headers = subprocess.run(["objdump", "--private-headers", program], capture_output=True, text=True, check=True).stdout
    if not all(SYSTEM_LIBRARIES.fullmatch(library) for library in re.findall(r"NEEDED +(\S+)", headers)):
        return f"linux_{machine}"
    return f"manylinux_2_{max(map(int, re.findall(r'GLIBC_2[.]([0-9]+)', headers)))}_{machine}"


class ProgramHook(BuildHookInterface):
    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        given = os.environ.get("HIGHWATER_PROGRAM")
        program = Path(given).resolve() if given else build(Path(self.root))
        build_data["shared_scripts"] = {str(program): "highwater"}
        build_data["pure_python"] = False
        build_data["tag"] = f"py3-none-{platform_tag(program)}"
