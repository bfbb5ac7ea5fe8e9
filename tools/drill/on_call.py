"""The person on call during one event, who should have nothing to do. Every action of theirs counts as an intervention."""

import logging
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from freshness import Summary
from pipelines import WrongRows
from rig import Rig
from system import becomes_true

STARTS_MAX = 2
log = logging.getLogger("on call")


class OnCall:
    def __init__(self, rig: Rig) -> None:
        self.rig = rig
        self.interventions: list[str] = []
        # What an event has found in targets of its own.
        self.wrong_rows: WrongRows = {}
        self.summaries: list[Summary] = []
        self.starts: Counter[str] = Counter()
        # The pipelines that fail again whenever they are started. Nothing waits for them.
        self.abandoned: set[str] = set()

    def record(self, intervention: str) -> None:
        self.interventions.append(intervention)
        log.warning("%s", intervention)
        for name in self.rig.statuses():
            log.info("why %s: %s", name, self.rig.get(f"pipelines/{name}/why"))

    def start_failed_pipelines(self) -> None:
        for name, status in self.rig.statuses().items():
            if status["status"] != "failed":
                continue
            if self.starts[name] == STARTS_MAX:
                self.abandoned.add(name)
                continue
            self.starts[name] += 1
            self.record(f"started {name}, which had failed: {status['error']['detail']}")
            self.rig.command("start", name)

    def watch(self, condition: Callable[[], object], seconds: float | None = None) -> bool:
        """Waits for a condition, and starts failed pipelines meanwhile. Returns false if `seconds` or the patience run out."""

        def check() -> object:
            self.rig.raise_thread_errors()
            self.start_failed_pipelines()
            return condition()

        return becomes_true(check, self.rig.options.patience if seconds is None else seconds)

    def restart_stragglers(self, complaint: str, find_stragglers: Callable[[], set[str]]) -> None:
        """Waits until `find_stragglers` names no pipeline, and restarts those that take too long."""

        def remaining() -> set[str]:
            return find_stragglers() - self.abandoned

        if not self.watch(lambda: not remaining()):
            for name in sorted(remaining()):
                self.record(f"restarted {name}, which {complaint}")
                self.rig.command("start", name, "--restart")
            self.watch(lambda: not remaining())

    @contextmanager
    def expecting_handovers(self) -> Iterator[None]:
        """Complains of each attempt that begins in the block with a restore, instead of taking over."""
        before = self.rig.statuses()
        yield
        for name, status in before.items():
            details = self.rig.get(f"pipelines/{name}")
            for attempt in details["attempts"]:
                if attempt["attempt"] > status["attempt"] and not attempt["took_over"]:
                    reason = details.get("restart_reason", "see the servers' logs")
                    self.record(f"explained a pause of {name}, whose attempt {attempt['attempt']} was no handover: {reason}")

    def wait_for_output(self) -> None:
        """Waits until each pipeline has written the result of an order that is sent from now on."""
        last_id = self.rig.feed.last_id
        outputs = self.rig.outputs.items()
        self.restart_stragglers("did not catch up", lambda: {name for name, output in outputs if output.newest_id <= last_id})

    def wait_for_spread(self) -> None:
        """Waits until each process of a pipeline has a node of its own, and the nodes' numbers of processes differ by at most one."""

        def find_misplaced() -> set[str]:
            statuses = self.rig.statuses()
            nodes = {name: set(status["nodes"]) for name, status in statuses.items() if status["status"] == "running"}
            narrow = {name for name, output in self.rig.outputs.items() if len(nodes.get(name, ())) != output.pipeline.processes}
            least, *_, most = sorted(({name for name in nodes if server.name in nodes[name]} for server in self.rig.servers), key=len)
            if narrow or len(most) - len(least) <= 1:
                return narrow
            return {min(most - least)}

        self.restart_stragglers("did not move to the idle nodes", find_misplaced)
