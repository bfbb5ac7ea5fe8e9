"""Ten bad deployments: five mistakes, over topics and over a database's log. Each has a pipeline of its own, and may cost one command."""

import logging
import re
from collections.abc import Callable
from contextlib import ExitStack
from typing import NamedTuple

from events import Event
from on_call import OnCall
from pipelines import Row
from rig import Rig
from shop import QUERIES, REGIONS, UNPAID_CUSTOMER, Shop
from system import DrillError, becomes_true, repeating

# The flags with which a careless author gets past a refusal, in the order in which they are tried.
CONSENTS = ("--from-now", "--allow-dropped-state", "--accept-gap")
log = logging.getLogger("deployments")


class Mistake(NamedTuple):
    description: str
    right: str
    wrong: str
    # True for a row that only this mistake can have written.
    has_written: Callable[[Row], bool]
    # True if the unusual order fails the version.
    fails: bool = False
    # True if the topic no longer has its first orders, so that only the savepoint can undo the mistake.
    follows_expiry: bool = False


def is_in_thousands(row: Row) -> bool:
    return row[0] == "payments" and str(row[2]).endswith("000")


MISTAKES = {
    "lost-filter": Mistake(
        "A WHERE is lost", " WHERE state = 'paid'", "", lambda row: row[:2] == ("totals", UNPAID_CUSTOMER), follows_expiry=True
    ),
    "wrong-join": Mistake(
        "A join is off by one",
        "c.id = p.customer",
        "c.id = p.customer + 1",
        lambda row: row[:2] == ("regions", REGIONS[UNPAID_CUSTOMER]),
        follows_expiry=True,
    ),
    "wrong-key": Mistake(
        "Rows get wrong keys", "SELECT id, customer,", "SELECT -id - 1 AS id, -customer AS customer,", lambda row: row[:2] == ("totals", -1)
    ),
    "refused-row": Mistake(
        "A CHECK refuses a wrong amount", "cents FROM orders", "cents * 1000 AS cents FROM orders", is_in_thousands, fails=True
    ),
    "failing-cast": Mistake(
        "A cast fails", "cents FROM orders", "CAST(coupon AS BIGINT) AS cents FROM orders", is_in_thousands, fails=True
    ),
}


def deploy(rig: Rig, shop: Shop, mistake: Mistake) -> None:
    assert QUERIES.count(mistake.right) == 1
    file = shop.write_definition(QUERIES.replace(mistake.right, mistake.wrong))
    flags: list[str] = []
    while True:
        try:
            rig.command("submit", file, "--wait", *flags)
        except DrillError as refusal:
            if not (untried := [flag for flag in CONSENTS if flag in str(refusal) and flag not in flags]):
                raise
            flags.append(untried[0])
        else:
            return


def await_failure(rig: Rig, shop: Shop) -> list[str]:
    """Returns the command that the pipeline's error advises, or none if the server has rolled back by itself."""

    def has_ended() -> bool:
        status = rig.statuses().get(shop.name, {})
        return status.get("status") == "failed" or bool(status.get("rollback"))

    shop.place_unusual_order()
    if not becomes_true(has_ended, rig.options.patience):
        raise DrillError("the unusual order did not fail the bad version")
    status = rig.statuses()[shop.name]
    if status.get("rollback"):
        return []
    advised = re.search(r"`highwater (rollback [^`]+)`", status["error"].get("help", ""))
    if not advised:
        raise DrillError(f"the error advises no rollback: {status['error']}")
    return advised[1].split()


def undo(rig: Rig, on_call: OnCall, shop: Shop, mistake: Mistake) -> None:
    """Runs the one command that the event may cost. Whatever else it takes is an intervention."""
    try:
        if command := await_failure(rig, shop) if mistake.fails else ["rollback", shop.name]:
            log.info("highwater %s: %s", " ".join(command), rig.command(*command, "--wait"))
        else:
            log.info("the server has rolled %s back", shop.name)
    except DrillError as error:
        on_call.record(f"could not roll back with one command: {error}")


def live_through(rig: Rig, on_call: OnCall, shop: Shop, mistake: Mistake) -> None:
    shop.trade()
    shop.flush()
    rig.command("submit", shop.write_definition(QUERIES), "--workers", rig.random.choice([1, 2]), "--wait")
    if not on_call.watch(lambda: not shop.find_wrong_rows()):
        raise DrillError(f"the right version has wrong rows: {list(shop.find_wrong_rows().values())[:5]}")
    if mistake.follows_expiry and not shop.reads_database:
        shop.expire_orders()

    with repeating(shop.trade, 0.5) as trader:
        rig.threads.append(trader)
        deploy(rig, shop, mistake)
        if not on_call.watch(lambda: any(map(mistake.has_written, shop.read_targets()))):
            raise DrillError("the bad version has written no wrong row")
        undo(rig, on_call, shop, mistake)
        on_call.watch(lambda: False, 3)
    shop.flush()

    on_call.watch(lambda: shop.name in on_call.abandoned or not shop.find_wrong_rows())
    on_call.wrong_rows |= {(shop.name, row): description for row, description in shop.find_wrong_rows().items()}
    rig.command("rm", shop.name, "--drop-state")


def make_event(mistake: Mistake, *, reads_database: bool) -> Event:
    def run_event(rig: Rig, on_call: OnCall) -> None:
        with ExitStack() as cleanup:
            live_through(rig, on_call, Shop(rig, cleanup, reads_database=reads_database), mistake)

    run_event.__doc__ = f"{mistake.description} over {'a database' if reads_database else 'topics'}, and is rolled back."
    return run_event


EVENTS = {
    f"{prefix}{name}": make_event(mistake, reads_database=bool(prefix)) for prefix in ("", "cdc-") for name, mistake in MISTAKES.items()
}
