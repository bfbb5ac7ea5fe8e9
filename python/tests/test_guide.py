"""Follows docs/guides/python.md: saves its files, and runs its `console wheel` blocks."""

import os
import re
import subprocess
import sys
from pathlib import Path

GUIDE = Path(__file__).parents[2] / "docs/guides/python.md"


def test_the_guide_holds(tmp_path):
    environment = os.environ | {"PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}", "HIGHWATER_LOG": "error"}
    commands = 0
    for language, name, text in re.findall(r"^```(\w+) (\S+)\n(.*?)^```", GUIDE.read_text(), re.DOTALL | re.MULTILINE):
        if language != "console":
            (tmp_path / name).write_text(text)
            continue
        for command, expected in re.findall(r"^\$ (.*)\n((?:[^$].*\n)*)", text, re.MULTILINE):
            printed = subprocess.run(
                f"{command} 2>&1", check=False, shell=True, cwd=tmp_path, env=environment, capture_output=True, text=True
            ).stdout
            pattern = ".*".join(map(re.escape, expected.split("…")))
            assert re.fullmatch(pattern, re.sub(r" +\n", "\n", printed), re.DOTALL), f"{command} printed\n{printed}"
            commands += 1
    assert commands >= 3
