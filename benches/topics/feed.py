"""The numbered events of a live run, and the way back from a result to the events that caused it."""

import json
import math
from collections.abc import Iterable
from datetime import UTC, datetime, timedelta
from typing import Any

from broker import PARTITIONS

Row = dict[str, Any]

START = datetime(2026, 1, 5, tzinfo=UTC)
WINDOW, WATERMARK_DELAY = timedelta(minutes=10), timedelta(seconds=5)

# Event time runs so fast that a window closes this often. The period is no divisor of the checkpoint interval, which would bias latency.
SECONDS_PER_WINDOW = 0.37

# Each sentence has this word once, so its count says how many sentences a result includes.
COUNTED_WORD = "every"


class Feed:
    """Event n is a sentence and a click with the id n. If the click is a purchase, the event also has its order."""

    def __init__(self, samples: dict[str, list[str]], rate: int) -> None:
        self.samples = samples
        self.time_step = WINDOW / (rate * SECONDS_PER_WINDOW)
        self.counted = 0

    def sample(self, table: str, event: int) -> str:
        return self.samples[table][event % len(self.samples[table])]

    def record(self, table: str, event: int) -> str | None:
        if table == "sentences":
            return f"{COUNTED_WORD} {self.sample(table, event)}"
        time = START + event * self.time_step
        row = json.loads(self.sample(table, event)) | {"id": event, "ts": f"{time:%F %T.%f}"[:-3]}
        if table == "orders":
            if json.loads(self.sample("clicks", event))["kind"] != "buy":
                return None
            row["click_id"] = event
        return json.dumps(row, separators=(",", ":"))

    def event_of_click(self, result: Row) -> Iterable[int]:
        return [result["id"]]

    def newly_counted_events(self, result: Row) -> Iterable[int]:
        if result["word"] != COUNTED_WORD:
            return []
        before, self.counted = self.counted, result["n"]
        return range(before, self.counted)

    def event_that_closed_window(self, result: Row) -> Iterable[int]:
        closes = datetime.fromisoformat(result["window_start"]).replace(tzinfo=UTC) + WINDOW + WATERMARK_DELAY
        # Events go to the partitions in turn, and the watermark waits for all partitions.
        return [math.ceil((closes - START) / self.time_step) + PARTITIONS - 1]
