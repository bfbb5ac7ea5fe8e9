"""The events of an ordinary week. To add one, write a function with `@event`; it must work before and after every other."""

import time
from collections.abc import Callable
from contextlib import nullcontext

import acls
from brokers import NODES
from credentials import USER
from mirror import MIGRATIONS, NAME, Mirror
from on_call import OnCall
from pipelines import EDITS, OUTPUT_RECORD_BYTES_MAX, PIPELINES
from rig import Rig
from system import DrillError, repeating, wait_until

Event = Callable[[Rig, OnCall], None]
EVENTS: dict[str, Event] = {}


def event(function: Event) -> Event:
    EVENTS[function.__name__.replace("_", "-")] = function
    return function


def first_start(rig: Rig, _: OnCall) -> None:
    """The pipelines are submitted. This always comes first."""
    for pipeline in PIPELINES:
        rig.submit(pipeline)
    rig.dashboard.start()


@event
def broker_rollout(rig: Rig, _: OnCall) -> None:
    """The brokers restart one at a time."""
    for node in rig.random.sample(NODES, len(NODES)):
        rig.brokers.restart(node)


@event
def server_rollout(rig: Rig, on_call: OnCall) -> None:
    """The servers restart one at a time."""
    for server in rig.random.sample(rig.servers, len(rig.servers)):
        with on_call.expecting_handovers():
            server.terminate()
            server.start()
            if not on_call.watch(server.is_ready):
                on_call.record(f"continued the rollout, although server {server.name} was not ready")
    on_call.wait_for_spread()


@event
def password(rig: Rig, _: OnCall) -> None:
    """The password changes, and a broker restarts."""
    rig.credentials.rotate_password()
    # Open connections outlive their credentials. Every pipeline needs every broker, so one restart makes them all log in again.
    rig.brokers.restart(rig.random.choice(NODES))


@event
def certificate(rig: Rig, _: OnCall) -> None:
    """The brokers move to a new CA, and one restarts."""
    rig.credentials.rotate_authority()
    rig.brokers.restart(rig.random.choice(NODES))


@event
def permissions(rig: Rig, _: OnCall) -> None:
    """The ACLs are deleted by mistake, and restored."""
    acls.revoke(rig.brokers)
    wait_until("all output stops without ACLs", lambda: all(output.silent_seconds() > 15 for output in rig.outputs.values()))
    acls.grant(rig.brokers)


@event
def quota(rig: Rig, on_call: OnCall) -> None:
    """A burst of 10 MB meets a produce quota of 50 KB/s."""
    burst = 2000
    output = rig.outputs["copy"]
    note = rig.random.randbytes(2500).hex()

    def count_copied() -> int:
        with output.lock:
            return sum(row[-1] == note for row in output.rows.values())

    rig.brokers.set_produce_quota(USER, 50_000)
    started = time.monotonic()
    for _ in range(burst):
        rig.feed.send(note)
    # Brokers throttle only after the first megabytes, so a smaller share would not show progress under the quota.
    if not on_call.watch(lambda: count_copied() >= burst // 2):
        on_call.record(f"lifted the quota, under which only {count_copied()} of {burst} rows were committed")
    if time.monotonic() - started < 10:
        raise DrillError("the quota did not slow the output down")
    rig.brokers.set_produce_quota(USER, None)


@event
def partitions(rig: Rig, on_call: OnCall) -> None:
    """All topics grow, and the keyed pipeline restarts."""
    rig.feed.add_partitions(3)
    for output in rig.outputs.values():
        output.add_partitions(1)
    on_call.wait_for_output()
    # A new process sees the new number of partitions, even if the old one never looked.
    rig.command("start", "totals", "--restart")


@event
def outage(rig: Rig, on_call: OnCall) -> None:
    """All servers are killed, and return to a backlog."""
    for server in rig.servers:
        server.kill()
    for _ in range(rig.options.backlog):
        rig.feed.send(padding_bytes=2000)
    rig.feed.flush()
    for server in rig.servers:
        server.start()
    on_call.wait_for_output()
    on_call.wait_for_spread()


@event
def oversized(rig: Rig, _: OnCall) -> None:
    """One row just fits the output topics, and one does not."""
    rig.feed.send("x" * (OUTPUT_RECORD_BYTES_MAX - 10_000))
    rig.feed.send("x" * (OUTPUT_RECORD_BYTES_MAX * 2))


@event
def edits(rig: Rig, on_call: OnCall) -> None:
    """Queries over a topic and a database are edited."""
    for version in rig.random.sample(EDITS, len(EDITS)):
        try:
            # Only the running version can read the replication slot that a snapshot needs.
            needs_restart = "takes a new snapshot" in rig.dry_run(version).get("restart_reason", "")
            with nullcontext() if needs_restart else on_call.expecting_handovers():
                rig.submit(version, "--wait")
        except DrillError as error:
            on_call.record(f"gave up an edit of {version.name}: {error}")
        on_call.wait_for_output()


@event
def migrations(rig: Rig, on_call: OnCall) -> None:
    """A mirrored database is migrated under writes, and the mirror's server is killed."""
    mirror = Mirror(rig.database.url)
    file = rig.folder / f"{NAME}.sql"
    file.write_text(mirror.definition())
    rig.command("submit", file, "--wait")
    fatal = rig.random.choice(MIGRATIONS)
    for migration in MIGRATIONS:
        with repeating(mirror.write, 0.5) as writer:
            time.sleep(1)
            nodes = rig.statuses()[NAME]["nodes"]
            mirror.execute(migration)
            for server in rig.servers:
                if migration == fatal and server.name in nodes:
                    server.kill()
                    server.start()
                    on_call.watch(server.is_ready)
            time.sleep(3)
        writer.result()
        if not on_call.watch(mirror.is_copied):
            on_call.record(f"gave up the mirror, whose copies differ after: {migration}")
            break
    else:
        rig.command("state", "reconcile", NAME)
    rig.command("rm", NAME, "--drop-state")
    on_call.wait_for_spread()
