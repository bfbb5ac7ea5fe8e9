"""The parts of `make soak`, which runs on the development build of the checkout."""

import sys

from checkout import PROGRAM_SOURCES, ROOT, fingerprint
from runner import Kind, Part

SOURCES = [*PROGRAM_SOURCES, "python", "tests"]
# Slow tests have no time limit of their own, so this one only ends a hang.
MINUTES_MAX = 6 * 60
# A seed takes between a millisecond and half a minute, so the costly properties would each take an hour or more for 200.
DEFAULT_SEEDS = {"HIGHWATER_RUNS": "200", "HIGHWATER_SECONDS": "60"}
MONTH_OF_COMMITS = "a_month_of_commits_leaves_as_few_files_as_one"


def test_programs() -> list[str]:
    """The names of the Rust test programs, found as cargo finds them."""
    folders = [ROOT / "tests", *ROOT.glob("crates/*/tests")]
    files = [file.stem for folder in folders for file in folder.glob("*.rs")]
    return sorted(files + [main.parent.name for folder in folders for main in folder.glob("*/main.rs")])


def soak_parts(minutes: int, seeds: int | None) -> list[Part]:
    def part(name: str, command: list[str], minutes_max: int = MINUTES_MAX, **variables: str) -> Part:
        def inputs() -> str:
            return f"{fingerprint(SOURCES)} {variables}"

        return Part(f"soak-{name}", Kind.DEVELOPMENT, [command], {"HIGHWATER_SOAK": "1", **variables}, inputs, minutes_max=minutes_max)

    slow = [sys.executable, "-uB", "tools/runner/run.py", "--slow"]
    # The tests of views have one deadline for all their seeds, so they get no further ones.
    properties = [*slow, "--program=suite", "--skip=views::"]
    many_seeds = DEFAULT_SEEDS if seeds is None else {"HIGHWATER_RUNS": str(seeds)}
    server = ["cargo", "test", "--locked", "--test", "program", "server::soak::", "--", "--ignored", "--nocapture"]
    return [
        part("inline", [*slow, "--quick", "--skip=suite::sql::"]),
        *(part(name, [*slow, f"--program={name}"], HIGHWATER_YEAR_DELIVERIES="360") for name in test_programs()),
        # Scripts are named by their commands, and no Rust test has a slash or a space in its name.
        part("scripts", [*slow, "/", " "]),
        part("rustdoc", ["cargo", "doc", "--locked", "--no-deps"], RUSTDOCFLAGS="-D warnings"),
        part("scoring", ["make", "scoring"]),
        part("wagtail", ["make", "wagtail"]),
        part("server", server, minutes + 60, HIGHWATER_SOAK_MINUTES=str(minutes)),
        part("lake", [*slow, "--program=connectors", MONTH_OF_COMMITS], HIGHWATER_LAKE_MINUTES="1"),
        part("seeds-queries", [*properties, "suite::queries::"], MINUTES_MAX, **many_seeds),
        part("seeds-state", [*properties, "suite::state::"], MINUTES_MAX, **many_seeds),
        part("seeds-other", [*properties, "--skip=suite::queries::", "--skip=suite::state::"], MINUTES_MAX, **many_seeds),
    ]
