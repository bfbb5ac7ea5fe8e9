"""Tests of fraud.sql: its topic is fed, and its alerts are queried. Nothing sleeps."""

from datetime import datetime
from pathlib import Path

import highwater_sql as hw
import pytest


@pytest.fixture
def fraud():
    with hw.start(Path(__file__).with_name("fraud.sql"), feed=["payments"]) as pipeline:
        yield pipeline


def payment(card, cents, time, kind="payment"):
    return {"card": card, "kind": kind, "cents": cents, "paid": f"2026-01-01 {time}"}


def test_a_large_payment_soon_after_a_small_one_is_an_alert_in_any_order_of_arrival(fraud):
    fraud.feed("payments", [payment("a", 90_000, "10:00:03"), payment("b", 50, "10:00:00")])
    fraud.feed("payments", [payment("a", 50, "10:00:01"), payment("b", 90_000, "10:01:30")])
    fraud.advance("2026-01-01 10:02")
    assert fraud.query("SELECT card, rule FROM alerts") == [{"card": "a", "rule": "probed"}]


def test_a_payment_that_is_not_confirmed_is_an_alert_after_five_minutes(fraud):
    fraud.feed("payments", [payment(card, 70_000, "10:00:00") for card in "ab"] + [payment("b", 0, "10:04:00", "confirmation")])
    fraud.advance("2026-01-01 10:04:59")
    assert fraud.query("SELECT * FROM alerts") == []
    fraud.advance("2026-01-01 10:05:01")
    raised = datetime.fromisoformat("2026-01-01 10:05")
    assert fraud.query("SELECT * FROM alerts") == [{"card": "a", "rule": "unconfirmed", "cents": 70_000, "raised": raised}]
