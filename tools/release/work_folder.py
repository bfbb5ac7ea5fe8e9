"""The layout of the folder in which a release is installed and tested."""

import hashlib
import json
from dataclasses import dataclass
from pathlib import Path
from typing import Any

# The commit of 0.5.0, from which the rolling upgrade starts.
PREVIOUS_COMMIT = "8aa5da4b"


def checksum(file: Path) -> str:
    """The SHA-256 of a file, or an empty text if it is missing."""
    return hashlib.sha256(file.read_bytes()).hexdigest() if file.is_file() else ""


@dataclass(frozen=True)
class WorkFolder:
    path: Path

    @property
    def program(self) -> Path:
        return self.path / "install/highwater"

    @property
    def venv(self) -> Path:
        return self.path / "venv"

    @property
    def previous_program(self) -> Path:
        return self.path / f"previous-{PREVIOUS_COMMIT}/highwater"

    @property
    def test_program(self) -> Path:
        return self.path / "test-program"

    @property
    def figures(self) -> Path:
        """A link to the installed program's own folder of measurements. It exists only while the installation is complete."""
        return self.path / "figures"

    def build(self) -> dict[str, Any]:
        """The description of the installed program, which is empty if there is none."""
        file = self.figures / "build.json"
        return dict(json.loads(file.read_text())) if file.exists() and self.program.exists() else {}

    def installed_checksum(self) -> str:
        return str(self.build().get("checksum", ""))

    def module_checksum(self) -> str:
        """Stands for the installed Python module, which can change while the program does not."""
        return "".join(map(checksum, self.venv.glob("lib/*/site-packages/highwater_sql-*.dist-info/RECORD")))
