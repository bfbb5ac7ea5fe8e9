"""The source and the sink of tables.sql."""

import json
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any


class Numbers:
    """The numbers 1 to 60 in two splits. While the file `slow` exists, they take longer than a few checkpoints."""

    def splits(self) -> list[dict[str, int]]:
        return [{"first": 1}, {"first": 31}]

    def read(self, split: dict[str, int], position: dict[str, int] | None) -> Iterator[tuple[dict[str, int], dict[str, int]]]:
        for number in range(position["next"] if position else split["first"], split["first"] + 30):
            time.sleep(0.3 if Path("slow").exists() else 0)
            yield {"id": number}, {"next": number + 1}


def write(batch: Any) -> None:
    with open("batches.jsonl", "a") as file:
        file.write(json.dumps({"id": batch.id, "rows": dict(zip(batch.row_ids, batch.rows))}) + "\n")
