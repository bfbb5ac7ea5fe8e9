"""Which command runs a test, and how much CPU time the test may take there."""

from enum import Enum
from pathlib import Path

from needs import needs_of

COSTLY_LIST = Path("tests/costly.txt")


class Tier(Enum):
    """Each test is in one tier, which is named after its target in the Makefile."""

    TEST = "test"
    CI = "ci"
    SOAK = "soak"

    def __str__(self) -> str:
        return self.value


# CPU seconds for one test. They leave room for a slow machine, and in `make test` for its unoptimized build.
BUDGETS = {Tier.TEST: 5, Tier.CI: 60}

ADVICE = {Tier.TEST: f"make them cheaper, or add them to {COSTLY_LIST}", Tier.CI: "sample them, or mark them as slow"}

CONTENTS = {
    Tier.TEST: "quick tests",
    Tier.CI: "tests that are costly, or need a server or a browser",
    Tier.SOAK: "slow tests",
}


def read_costly(root: Path) -> list[str]:
    """The entries of the list: names of tests, and modules, which end with `::`."""
    return [line for line in (root / COSTLY_LIST).read_text().splitlines() if line and not line.startswith("#")]


def covers(entry: str, name: str) -> bool:
    return name.startswith(entry) if entry.endswith("::") else name == entry


def tier_of(name: str, reason: str, costly: list[str]) -> Tier:
    """The tier of a test, given the reason of its `#[ignore]`."""
    if reason.startswith("slow"):
        return Tier.SOAK
    if reason == "costly" or needs_of(reason) or any(covers(entry, name) for entry in costly):
        return Tier.CI
    return Tier.TEST


def stale_entries(costly: list[str], program: str, names: list[str]) -> list[str]:
    """The entries for this program that name no test. A test that was renamed would otherwise slip into `make test`."""
    return [entry for entry in costly if entry.startswith(f"{program}::") and not any(covers(entry, name) for name in names)]
