"""The results as a table and as a chart."""

from dataclasses import dataclass
from pathlib import Path

from sampling import Profile

# Beyond this, the excess of the busiest thread is noise.
LIMIT_MAX = 64

HEADER = f"{'job':<16}{'CPU s':>7}{'times one':>11}{'threads':>9}{'limit':>7}  bottleneck"


@dataclass(frozen=True)
class Outcome:
    """A job on one worker and on several."""

    job: str
    workers: int
    one: Profile
    several: Profile

    @property
    def limit(self) -> float:
        """The best speedup on any number of cores, by Amdahl's law."""
        serial = self.several.bottleneck(self.workers).cpu_seconds
        return self.one.cpu_seconds / max(serial, self.one.cpu_seconds / LIMIT_MAX)

    @property
    def label(self) -> str:
        return f"{self.limit:.0f}" if round(self.limit) < LIMIT_MAX else f"> {LIMIT_MAX}"

    def line(self) -> str:
        cost = self.several.cpu_seconds / self.one.cpu_seconds
        bottleneck = self.several.bottleneck(self.workers).name if round(self.limit) < LIMIT_MAX else ""
        return f"{self.job:<16}{self.one.cpu_seconds:7.2f}{cost:11.2f}{self.several.most_threads:9}{self.label:>7}  {bottleneck}".rstrip()


def draw(outcomes: list[Outcome], file: Path) -> None:
    from matplotlib import rc_context
    from matplotlib.figure import Figure

    ordered = sorted(outcomes, key=lambda outcome: outcome.limit)
    figure = Figure(figsize=(8, 0.9 + 0.27 * len(ordered)), layout="constrained")
    axes = figure.subplots()
    bars = axes.barh([outcome.job for outcome in ordered], [outcome.limit for outcome in ordered], 0.7, color="#0b6bcb")
    axes.bar_label(bars, [outcome.label for outcome in ordered], padding=3)
    axes.set_title(f"Best speedup on any number of cores, from the threads of {ordered[0].workers} workers", loc="left", pad=10)
    axes.set_xticks([])
    axes.set_xlim(0, LIMIT_MAX * 1.08)
    axes.margins(y=0.01)
    axes.tick_params(length=0)
    axes.spines[["bottom", "top", "right"]].set_visible(False)
    with rc_context({"svg.fonttype": "none", "svg.hashsalt": "highwater"}):
        figure.savefig(file, format="svg", metadata=dict.fromkeys(["Creator", "Date", "Format", "Type"]))
