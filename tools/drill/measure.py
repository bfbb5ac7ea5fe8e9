"""Runs one event, waits until the pipelines have recovered, and measures what it cost."""

from dataclasses import dataclass

import dashboard
from events import Event
from freshness import Summary
from on_call import OnCall
from pipelines import WrongRows
from rig import Rig


@dataclass(frozen=True)
class Result:
    interventions: list[str]
    wrong_rows: WrongRows
    longest_pause_seconds: float | None
    peak_memory_bytes: int
    summaries: list[Summary]


def measure(rig: Rig, event: Event, already_wrong: WrongRows) -> Result:
    on_call = OnCall(rig)
    rig.peak_memory_bytes = 0
    for output in rig.outputs.values():
        output.reset_pause()

    rig.feed.set_probing(False)
    event(rig, on_call)
    on_call.wait_for_output()
    rig.feed.set_probing(True)
    on_call.wait_for_output()

    wrong_rows = on_call.wrong_rows | (compare(rig, on_call, already_wrong) if rig.outputs else {})
    wrong_answers = {("dashboard", key): description for key, description in rig.dashboard.wrong_answers().items()}
    wrong_rows |= {key: description for key, description in wrong_answers.items() if key not in already_wrong}
    pause = max((output.longest_pause_seconds for output in rig.outputs.values()), default=None)
    return Result(on_call.interventions, wrong_rows, pause, rig.peak_memory_bytes, on_call.summaries)


def compare(rig: Rig, on_call: OnCall, already_wrong: WrongRows) -> WrongRows:
    """Compares all output since the start with the recomputation, and leaves out the rows that an earlier event made wrong."""
    expected = {name: list(output.pipeline.recompute(rig.feed.orders)) for name, output in rig.outputs.items()}

    def find_wrong_rows() -> WrongRows:
        differences = {name: output.differences(expected[name]) for name, output in rig.outputs.items()}
        differences[dashboard.PIPELINE] |= rig.dashboard.differences(expected[dashboard.PIPELINE])
        return {
            (name, key): description
            for name, rows in differences.items()
            for key, description in rows.items()
            if (name, key) not in already_wrong
        }

    if not find_wrong_rows():
        return {}
    # Some partitions may still be behind, so a difference counts only if it lasts.
    on_call.watch(lambda: all(name in on_call.abandoned for name, _ in find_wrong_rows()))
    return find_wrong_rows()
