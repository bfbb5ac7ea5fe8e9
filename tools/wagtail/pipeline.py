"""A pipeline's process."""

import os
import signal
import subprocess
import sys
from pathlib import Path


class Pipeline:
    """`highwater run`, which is started again only after this script has killed it."""

    def __init__(self, program: Path, definition: Path) -> None:
        self.program = program
        self.definition = definition
        self.log = definition.with_suffix(".log")
        self.kills = 0
        self.start()

    def start(self) -> None:
        command = [str(self.program), "run", self.definition.name, "--log", "info", "--workers", str(1 + self.kills % 2)]
        with self.log.open("a") as log:
            self.process = subprocess.Popen(command, cwd=self.definition.parent, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def kill(self) -> None:
        """Kills the supervisor and the pipeline's process."""
        if self.process.poll() is None:
            self.process.send_signal(signal.SIGSTOP)
            children = subprocess.run(["pgrep", "-P", str(self.process.pid)], stdout=subprocess.PIPE, check=False)
            for pid in children.stdout.split():
                os.kill(int(pid), signal.SIGKILL)
            self.process.kill()
        self.process.wait()
        self.kills += 1

    def expect_running(self) -> None:
        if self.process.poll() is not None:
            sys.exit(f"The {self.definition.stem} has ended. See {self.log}")
