"""Compares what Highwater reports about a sink with what its target and Kafka show.

The truth is not read at the same instant as the metrics, and jumps when a target catches up. So a report is compared with the range
between the observations before and after it.
"""

from bisect import bisect_left, bisect_right
from dataclasses import dataclass
from typing import NamedTuple

CHECKPOINT_SECONDS = 5
TOLERANCE_SECONDS = 2 * CHECKPOINT_SECONDS


class Report(NamedTuple):
    """The metrics of one sink."""

    waiting_rows: float
    waiting_seconds: float
    other_copy: float


class Sample(NamedTuple):
    """Rows are numbered from 0, so a row's ID is also its offset in the input."""

    at: float
    # The rows that were produced, those that the source's consumer group has committed, and those in the target.
    produced: int
    read: int
    delivered: int
    first_missing: int
    # None while the pipeline does not run.
    report: Report | None


class Period(NamedTuple):
    start: float
    end: float


@dataclass(frozen=True)
class Freshness:
    # These three are of the moment at which the target was most stale.
    true_seconds: float
    unread_seconds: float
    reported_seconds: float
    # These are the largest of the event.
    seconds_difference: float
    rows_difference: float


@dataclass(frozen=True)
class Summary:
    """A line in the drill's table of targets. The numbers are the largest of the event."""

    kind: str
    freshness: Freshness
    unread_rows: int
    store_bytes: int


def distance(value: float, *bounds: float) -> float:
    return max(min(bounds) - value, value - max(bounds), 0)


def compare(samples: list[Sample], produced_at: list[float], pauses: list[Period]) -> Freshness | None:
    """Returns None if the sink was never in the metrics.

    `pauses` are the periods in which the sources are known to have paused. At other times, offsets that stand still may as well belong to a
    slow checkpoint, whose rows have been read.
    """

    def is_paused(at: float) -> bool:
        return any(pause.start <= at <= pause.end for pause in pauses)

    def age(row: int, at: float) -> float:
        return max(at - produced_at[row], 0) if row < len(produced_at) else 0

    def unread_seconds(row: int, at: float) -> float:
        """The part of its age that a row has spent in Kafka while its source was paused. That is lag, and no time at the sink."""
        index = bisect_right(samples, row, key=lambda sample: sample.read)
        if index == len(samples):
            return age(row, at)
        if age(row, samples[index].at) <= TOLERANCE_SECONDS:
            return 0
        return age(row, min(at, samples[index].at - CHECKPOINT_SECONDS))

    found = []
    for before, sample, after in zip(samples, samples[1:], samples[2:], strict=False):
        if sample.report is None:
            continue
        ages = [age(other.first_missing, sample.at) - unread_seconds(other.first_missing, sample.at) for other in (before, sample, after)]
        if sample.first_missing < len(produced_at) and not is_paused(produced_at[sample.first_missing]):
            ages.append(age(sample.first_missing, sample.at))
        # A row that has been read is committed only with the next checkpoint.
        later = samples[min(bisect_left(samples, sample.at + TOLERANCE_SECONDS, key=lambda other: other.at), len(samples) - 1)]
        # The rows of a checkpoint count as waiting until the target has the last of them.
        complete = max((other.read for other in samples if other.read <= before.first_missing), default=0)
        read = min(later.read, after.produced) if is_paused(sample.at) else after.produced
        rows = (before.read - after.delivered, read - complete)
        # If the target has moved on meanwhile, the report may be of the later state.
        row = after.first_missing
        found.append(
            Freshness(
                age(row, sample.at),
                unread_seconds(row, sample.at),
                sample.report.waiting_seconds,
                distance(sample.report.waiting_seconds, *ages),
                distance(sample.report.waiting_rows, *rows),
            )
        )
    if not found:
        return None
    worst = max(found, key=lambda one: one.true_seconds)
    differences = max(one.seconds_difference for one in found), max(one.rows_difference for one in found)
    return Freshness(worst.true_seconds, worst.unread_seconds, worst.reported_seconds, *differences)
