"""What the runner prints: a line for each job, and the closing lines."""

import os
from collections import Counter
from dataclasses import dataclass, field

from jobs import Outcome
from tiers import ADVICE, BUDGETS, CONTENTS, Tier


@dataclass
class Omissions:
    """The numbers of tests that do not run."""

    other_tiers: Counter[Tier] = field(default_factory=Counter)
    # The key says what the machine lacks, and how to get it.
    unmet_needs: Counter[str] = field(default_factory=Counter)

    def total(self) -> int:
        return self.other_tiers.total() + self.unmet_needs.total()


def describe(outcome: Outcome) -> str:
    return f"{'ok' if outcome.passed else 'FAILED':6} {outcome.seconds:6.1f} s {outcome.cpu_seconds:6.1f} CPU s  {outcome.job.name}\n"


def report(outcome: Outcome) -> None:
    print(describe(outcome) + ("" if outcome.passed else outcome.output + "\n"), end="", flush=True)


def print_cost(tier: Tier, outcomes: list[Outcome]) -> None:
    tests = sum(len(outcome.job.tests) for outcome in outcomes)
    cpu_seconds = sum(outcome.cpu_seconds for outcome in outcomes)
    print(f"\n== tier {tier}: {cpu_seconds:.0f} CPU s for {tests} {'test' if tests == 1 else 'tests'}")
    # A soak runs more seeds and larger inputs than the budgets allow for.
    if tier not in BUDGETS or os.environ.get("HIGHWATER_SOAK", "0") != "0":
        return
    if excessive := [outcome for outcome in outcomes if outcome.cpu_seconds > BUDGETS[tier] * len(outcome.job.tests)]:
        print(f"These took more than {BUDGETS[tier]} CPU s for a test; {ADVICE[tier]}:")
        print("".join(map(describe, sorted(excessive, key=lambda outcome: -outcome.cpu_seconds))), end="")


def summarize(outcomes: list[Outcome], omissions: Omissions, seconds: float) -> None:
    for tier in Tier:
        if of_tier := [outcome for outcome in outcomes if outcome.job.tier is tier]:
            print_cost(tier, of_tier)
    print()
    failures = [outcome for outcome in outcomes if not outcome.passed]
    # Logs are often cut to their end, so failures are repeated there.
    for failure in failures:
        print(describe(failure) + "\n".join(line[:1000] for line in failure.output.splitlines()[-60:]))
    passed = sum(len(outcome.job.tests) for outcome in outcomes if outcome.passed)
    print(
        f"test result: {'FAILED' if failures else 'ok'}. {passed} passed; {len(failures)} failed; {omissions.total()} ignored; "
        f"finished in {seconds:.0f} s"
    )
    for cause, count in omissions.unmet_needs.items():
        print(f"{count} skipped, {cause}")
    for tier in Tier:
        if count := omissions.other_tiers[tier]:
            print(f"left out: {count} {CONTENTS[tier]}: make {tier}")
