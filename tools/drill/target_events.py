"""The events in which targets get into trouble. Each has a pipeline of its own, and needs none of the standing ones."""

import logging
import subprocess
import sys
import time
from collections.abc import Callable, Iterable
from contextlib import ExitStack
from functools import wraps

from delivery import Delivery
from events import Event
from freshness import TOLERANCE_SECONDS, Period, Summary, compare
from on_call import OnCall
from rig import Rig
from system import DrillError
from targets import NOTE_BYTES, ROWS_PER_SECOND, Target, WebTarget

EVENTS: dict[str, Event] = {}
DEAD_SECONDS_MIN = 120
DEFAULT_SINK_BACKLOG_SECONDS = 300
# The time in which `why` must notice an obstacle, and a successor must take over. The backlog of a slow target needs ten times as long.
PROMPT_SECONDS = 45
# The share by which memory and the store may grow after the sources have paused. Without a bound, the store would grow by at least half.
GROWTH_MAX = 0.2
log = logging.getLogger("targets")


class Incident:
    """One event, as the person on call goes through it."""

    def __init__(self, rig: Rig, on_call: OnCall, cleanup: ExitStack) -> None:
        self.rig = rig
        self.on_call = on_call
        self.delivery = Delivery(rig, cleanup)
        self.targets = self.delivery.targets
        self.expected_attempts = 1
        self.rows_written_twice = 0
        self.pauses: list[Period] = []
        # The targets whose readers are held up by another writer. Highwater has delivered their rows.
        self.hidden: list[Target] = []

    def complain(self, complaint: str, targets: Iterable[Target]) -> None:
        if tables := ", ".join(target.table for target in targets):
            self.on_call.record(f"{complaint}: {tables}")

    def begin(self, trouble: Callable[[Target], None] = lambda _: None) -> None:
        self.delivery.begin()
        self.expect_catching_up("waited in vain for the first rows", 1)
        for target in self.targets:
            trouble(target)

    def wait(self, seconds: float) -> None:
        self.on_call.watch(lambda: False, seconds)

    def expect_catching_up(self, complaint: str, rows: int, targets: list[Target] | None = None) -> None:
        def find_behind() -> list[Target]:
            return [target for target in self.delivery.behind(rows) if target in (targets or self.targets)]

        self.on_call.watch(lambda: not find_behind())
        self.complain(complaint, find_behind())

    def expect_causes(self, words: dict[Target, str]) -> None:
        """For each target, `why` must have a cause with the name of its sink and these words."""
        unnamed = dict(words)

        def all_are_named() -> bool:
            for cause in self.delivery.causes():
                for target in [target for target, text in unnamed.items() if target.table in cause["text"] and text in cause["text"]]:
                    del unnamed[target]
            return not unnamed

        self.on_call.watch(all_are_named, PROMPT_SECONDS)
        log.info("why: %s", self.delivery.causes())
        for target, text in unnamed.items():
            self.on_call.record(f"found no cause in `why` that names {target.table}" + (f" and says {text!r}" if text else ""))

    def expect_paused_sources(self, seconds: float) -> None:
        """Waits for `seconds`, in which at least nine tenths of the new rows must stay in Kafka, and count as lag."""
        started = time.monotonic()
        before = {target: samples[-1] for target, samples in self.delivery.samples.items()}
        self.wait(seconds)
        self.pauses.append(Period(started, time.monotonic()))

        def has_read_on(target: Target) -> bool:
            first, last = before[target], self.delivery.samples[target][-1]
            return last.read - first.read > (last.produced - first.produced) / 10

        self.complain("saw the backlog grow beyond 'sink_backlog'", filter(has_read_on, self.targets))

        def has_wrong_lag(target: Target) -> bool:
            last = self.delivery.samples[target][-1]
            reported = sum(metrics[f"source for_{target.kind}", "step_lag_rows"])
            return abs(reported - (last.produced - last.read)) > TOLERANCE_SECONDS * ROWS_PER_SECOND

        metrics = self.delivery.scrape()
        self.complain("was misled by the lag of the paused sources of these sinks", filter(has_wrong_lag, self.targets))

    def expect_takeover(self, description: str, act: Callable[[], object]) -> None:
        attempt = self.delivery.status()["attempt"]
        started = time.monotonic()
        act()

        def has_taken_over() -> bool:
            status = self.delivery.status()
            return bool(status.get("status") == "running" and status["attempt"] > attempt and self.delivery.read_reports())

        self.expected_attempts += 1
        self.on_call.watch(has_taken_over)
        seconds = time.monotonic() - started
        log.info("%s took %.0f s", description, seconds)
        if seconds > PROMPT_SECONDS:
            self.on_call.record(f"waited {seconds:.0f} s for {description}")

    def finish(self) -> None:
        """Lets the targets recover, stops the pipeline, and judges what the targets hold and what was reported."""
        delivery = self.delivery
        for target in self.targets:
            target.recover()
        delivery.input.close()
        self.expect_catching_up("gave up targets that did not catch up", len(delivery.produced_at))
        # The next samples show whether the metrics return to zero.
        self.wait(TOLERANCE_SECONDS)
        delivery.observers.close()
        if (attempts := delivery.status()["attempt"]) > self.expected_attempts:
            self.on_call.record(f"explained why {delivery.name} has had {attempts} attempts instead of {self.expected_attempts}")
        self.rig.command("rm", delivery.name, "--drop-state")

        store_bytes = max(footprint.store_bytes for footprint in delivery.footprints)
        if not store_bytes:
            raise DrillError(f"found no checkpoints of {delivery.name} in the bucket")
        for target in self.targets:
            for row, description in delivery.find_wrong_rows(target, self.rows_written_twice).items():
                self.on_call.wrong_rows[f"{delivery.name}.{target.table}", (row,)] = description
            self.judge_reports(target, store_bytes)
        self.on_call.wait_for_spread()

    def judge_reports(self, target: Target, store_bytes: int) -> None:
        samples = self.delivery.samples[target]
        freshness = compare(samples, self.delivery.produced_at, self.pauses)
        reports = [sample.report for sample in samples if sample.report]
        if freshness is None or len(reports) < len(samples) / 2:
            self.on_call.record(f"found {target.table} in only {len(reports)} of {len(samples)} scrapes of the metrics")
            return
        unread_rows = max(sample.produced - sample.read for sample in samples)
        self.on_call.summaries.append(Summary(target.kind, freshness, unread_rows, store_bytes))

        if target not in self.hidden:
            if freshness.seconds_difference > TOLERANCE_SECONDS:
                self.on_call.record(f"was misled by an age of {target.table} that was wrong by {freshness.seconds_difference:.0f} s")
            if freshness.rows_difference > TOLERANCE_SECONDS * ROWS_PER_SECOND:
                self.on_call.record(f"was misled by a backlog of {target.table} that was wrong by {freshness.rows_difference:.0f} rows")
        if reports[-1].waiting_rows or reports[-1].waiting_seconds:
            self.on_call.record(f"was told that rows wait for {target.table}, which has them all: {reports[-1]}")
        has_other_copy = self.rows_written_twice > 0 and target.has_markers
        if any(report.other_copy for report in reports) != has_other_copy:
            self.on_call.record(f"was {'not' if has_other_copy else 'wrongly'} told by the metrics of another copy at {target.table}")


def event(function: Callable[[Incident], None]) -> Event:
    @wraps(function)
    def run_incident(rig: Rig, on_call: OnCall) -> None:
        with ExitStack() as cleanup:
            incident = Incident(rig, on_call, cleanup)
            function(incident)
            incident.finish()

    EVENTS[function.__name__.replace("_", "-")] = run_incident
    return run_incident


@event
def slow_targets(incident: Incident) -> None:
    """Five targets are ten times too slow, and successors inherit their backlog."""
    rig, delivery = incident.rig, incident.delivery
    # A checkpoint takes a slow target 50 s. With a lower limit, the sources would pause as they do for a dead one.
    sink_backlog_seconds = 60
    delivery.settings["sink_backlog"] = f"{sink_backlog_seconds} s"
    delivery.lake.options["parquet.compression"] = "none"
    # An upload below 1 MiB times out after 15 s, so the lake would be dead instead of slow.
    delivery.lake.note_repeats = 20
    delivery.http.options |= {"http.sink.request.batch.size": "1", "sink.requests.max-inflight": "1"}
    incident.begin(lambda target: target.slow_down())
    slow_since = time.monotonic()
    incident.expect_causes(dict.fromkeys(incident.targets, ""))
    incident.wait(slow_since + sink_backlog_seconds + 2 * TOLERANCE_SECONDS - time.monotonic())
    incident.expect_paused_sources(20)

    incident.expect_takeover("a restart", lambda: rig.command("start", delivery.name, "--restart"))
    (server,) = (server for server in rig.servers if server.name in delivery.status()["nodes"])
    incident.expect_takeover("a drain", lambda: rig.command("server", "node", "drain", server.name))
    # A drained node gets no pipelines until it is restarted.
    server.terminate()
    server.start()
    incident.on_call.watch(server.is_ready)

    # No option makes up for a costly trigger, so the table stays slow until the end.
    delivery.kafka.options["sink.compression"] = "zstd"
    delivery.lake.options["parquet.compression"] = "zstd"
    delivery.http.options["sink.requests.max-inflight"] = "64"
    delivery.python.options["arg.connections"] = "64"
    incident.expect_takeover("a new version", lambda: delivery.submit("--workers", 2))
    cured = [target for target in incident.targets if target is not delivery.postgres]
    incident.expect_catching_up("did not get rid of the backlog with better options", len(delivery.produced_at), cured)


@event
def request_limits(incident: Incident) -> None:
    """Five targets limit the size or the rate of requests."""
    incident.begin(lambda target: target.limit_requests())
    incident.wait(30)
    incident.expect_catching_up("had to lift the limits", len(incident.delivery.produced_at))
    for target in incident.targets:
        if isinstance(target, WebTarget) and not target.server.refusals:
            raise DrillError(f"the target of {target.table} has refused no request")


@event
def locks(incident: Incident) -> None:
    """Five targets are locked, or held up by another writer."""
    delivery = incident.delivery
    incident.hidden.append(delivery.kafka)
    incident.begin(lambda target: target.lock())
    words = {delivery.postgres: f"process {delivery.postgres.holder_pid}", delivery.kafka: "open transaction"}
    incident.expect_causes({target: words.get(target, "") for target in incident.targets})
    # Requests to the HTTP service then time out, and are repeated.
    incident.wait(25)


@event
def second_copy(incident: Incident) -> None:
    """The definition is also started with `highwater run --write-again`, and writes the same targets."""
    rig, delivery = incident.rig, incident.delivery
    incident.begin()
    # The offsets must remain those of the first copy, since the drill reads them.
    file = delivery.write_definition("second-copy.sql", {"scan.commit-offsets": "false"})
    command = [str(rig.servers[0].program), "run", str(file), "--set", "checkpoint_store=second-copy", "--write-again"]
    env = {**rig.servers[0].env, "HIGHWATER_PYTHON": sys.executable}
    with (
        (rig.folder / "second-copy.log").open("a") as output,
        subprocess.Popen(command, cwd=rig.folder, env=env, stdin=subprocess.DEVNULL, stdout=output, stderr=output) as copy,
    ):
        try:
            if not incident.on_call.watch(lambda: delivery.postgres.read_ids().count(0) > 1 or copy.poll() is not None) or copy.poll():
                raise DrillError("the second copy writes nothing; see second-copy.log")
            incident.expect_causes({target: "another pipeline" for target in incident.targets if target.has_markers})
        finally:
            copy.terminate()
    incident.rows_written_twice = len(delivery.produced_at)
    incident.wait(TOLERANCE_SECONDS)


@event
def dead_targets(incident: Incident) -> None:
    """Five targets take nothing for ten minutes."""
    delivery = incident.delivery
    dead_seconds = incident.rig.options.dead_seconds
    sink_backlog_seconds = min(DEFAULT_SINK_BACKLOG_SECONDS, dead_seconds // 2)
    if sink_backlog_seconds < DEFAULT_SINK_BACKLOG_SECONDS:
        delivery.settings["sink_backlog"] = f"{sink_backlog_seconds} s"
    # The backlog must be large enough to show in memory, and must not compress away in the store.
    delivery.random_note_bytes = 5 * NOTE_BYTES
    incident.begin(lambda target: target.go_down())
    dead_since = time.monotonic()
    incident.expect_causes(dict.fromkeys(incident.targets, ""))
    incident.wait(dead_since + sink_backlog_seconds + 2 * TOLERANCE_SECONDS - time.monotonic())

    paused = len(delivery.footprints)
    incident.expect_paused_sources(dead_since + dead_seconds - time.monotonic())
    for name, sizes in zip(("memory", "store"), zip(*delivery.footprints, strict=True), strict=True):
        before, after = max(sizes[:paused]), sizes[-1]
        log.info("%s: %d MiB until the sources have paused, and %d MiB in the end", name, before >> 20, after >> 20)
        if after > before * (1 + GROWTH_MAX):
            incident.on_call.record(f"saw the {name} grow from {before >> 20} to {after >> 20} MiB while the sources were paused")
