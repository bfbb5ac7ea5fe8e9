"""Builds the Rust test programs, and lists their tests."""

import json
import os
import re
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

CARGO = os.environ.get("CARGO", "cargo")


@dataclass(frozen=True)
class Program:
    name: str
    executable: str
    # The folder of its package, in which cargo would run it.
    folder: Path
    # True if it has the inline tests of a library.
    is_inline: bool

    def call(self, *arguments: str) -> str:
        return subprocess.run([self.executable, *arguments], stdout=subprocess.PIPE, text=True, check=True).stdout

    def names(self, *arguments: str) -> list[str]:
        return re.findall(r"(?m)^(\S+): test$", self.call("--list", *arguments))

    def tests(self) -> dict[str, str]:
        """Each test with the reason of its `#[ignore]`, which is empty if it has none. Entries of child processes are left out."""
        ignored = self.names("--ignored")
        tests = {name: "" for name in self.names() if name not in ignored}
        if ignored:
            # libtest prints reasons only in a run, which is instant if all its tests are ignored.
            printed = self.call("--color=never", "--exact", *ignored)
            reasons = re.findall(r"(?m)^test (\S+)(?: - should panic)? \.\.\. ignored,? ?(.*)$", printed)
            if len(reasons) != len(ignored):
                sys.exit(f"{self.name} has {len(ignored)} ignored tests, but printed {len(reasons)} reasons:\n{printed}")
            tests.update((name, reason) for name, reason in reasons if reason.startswith(("slow", "needs")))
        return tests


def cargo(command: str, *arguments: str) -> str:
    """The standard output of cargo. If it fails, it has said why, and the runner ends."""
    done = subprocess.run([CARGO, command, "--locked", *arguments], stdout=subprocess.PIPE, text=True, check=False)
    if done.returncode:
        sys.exit(done.returncode)
    return done.stdout


def targets_of(filters: list[str]) -> list[str]:
    """Cargo's options for the programs that can have these tests. A filter that begins with a program's name needs only that program."""
    options = {}
    for package in json.loads(cargo("metadata", "--no-deps", "--format-version=1"))["packages"]:
        for target in package["targets"]:
            if "test" in target["kind"]:
                options[target["name"]] = f"--test={target['name']}"
            elif "lib" in target["kind"]:
                # With --package, cargo would build the dependencies again, with fewer features.
                options[target["name"]] = "--lib"
    wanted = {options.get(text.partition("::")[0], "--tests") if "::" in text else "--tests" for text in filters}
    return ["--tests"] if not wanted or "--tests" in wanted else sorted(wanted)


def build(targets: list[str], profile: str) -> list[Program]:
    messages = cargo("test", "--no-run", f"--profile={profile}", "--message-format=json-render-diagnostics", *targets)
    programs = []
    for message in map(json.loads, messages.splitlines()):
        if message.get("executable") and message["profile"]["test"]:
            target = message["target"]
            programs.append(Program(target["name"], message["executable"], Path(message["manifest_path"]).parent, "lib" in target["kind"]))
    return sorted(programs, key=lambda program: program.name)
