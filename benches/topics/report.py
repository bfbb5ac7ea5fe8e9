"""The results as a table and as a chart."""

import statistics
from dataclasses import dataclass
from pathlib import Path

from processes import Usage

from live import Live

COLORS = {"Highwater": "#0b6bcb", "kcat": "#9aa4af", "Flink": "#e08a1e"}

HEADER = f"""{"":22}{" backlog ":-^33}  {" live ":-^22}
{"job":<12}{"":10}{"CPU s":>7}{"ratio":>7}{"records/s":>12}{"MiB":>7}{"p50 ms":>9}{"p99 ms":>8}{"cores":>7}"""


@dataclass(frozen=True)
class Outcome:
    """A job's figures, by contestant."""

    job: str
    records: int
    backlog: dict[str, Usage]
    live: dict[str, Live]

    def ratio(self, name: str) -> float:
        return self.backlog[name].cpu_seconds / self.backlog["Highwater"].cpu_seconds

    def line(self, name: str) -> str:
        usage = self.backlog[name]
        line = f"{self.job:<12}{name:<10}{usage.cpu_seconds:7.2f}{self.ratio(name):7.2f}"
        line += f"{round(self.records / usage.seconds, -3):12,.0f}{usage.peak_mib:7.0f}"
        if live := self.live.get(name):
            line += f"{live.median_ms:9.0f}{live.p99_ms:8.0f}{live.cores:7.3f}"
        return line


def summary(outcomes: list[Outcome], peer: str) -> str:
    ratios = [outcome.ratio(peer) for outcome in outcomes]
    return f"{peer} uses {statistics.geometric_mean(ratios):.2f} times Highwater's CPU (geometric mean), and at least {min(ratios):.2f}."


def draw(outcomes: list[Outcome], file: Path) -> None:
    # Loaded only now, because the peak memory of each measured process begins at that of this one.
    from matplotlib import rc_context
    from matplotlib.figure import Figure

    figure = Figure(figsize=(8, 3.2), layout="constrained")
    axes, names = figure.subplots(), list(outcomes[0].backlog)
    width = 0.8 / len(names)
    for place, name in enumerate(names):
        centers = [job + (place + 0.5) * width - 0.4 for job in range(len(outcomes))]
        rates = [outcome.records / outcome.backlog[name].cpu_seconds / 1000 for outcome in outcomes]
        label = "kcat (only reads and writes)" if name == "kcat" else name
        axes.bar_label(axes.bar(centers, rates, 0.92 * width, color=COLORS[name], label=label), fmt="{:,.0f}", padding=2)
    axes.set_title("Thousands of records per CPU second, from topic to topic, exactly once", loc="left", pad=14)
    axes.set_xticks(range(len(outcomes)), [outcome.job for outcome in outcomes])
    axes.set_yticks([])
    axes.tick_params(length=0)
    axes.spines[["left", "top", "right"]].set_visible(False)
    figure.legend(loc="outside lower center", ncols=len(names), frameon=False)
    with rc_context({"svg.fonttype": "none", "svg.hashsalt": "highwater"}):
        figure.savefig(file, format="svg", metadata=dict.fromkeys(["Creator", "Date", "Format", "Type"]))
