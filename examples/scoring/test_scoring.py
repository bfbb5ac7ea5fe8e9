"""Tests the pipeline with the trained model. It needs neither the feed nor OpenSearch."""

from pathlib import Path

import highwater_sql as hw
from risk.scorer import Scorer


def test_large_payments_are_risky_and_incomplete_ones_get_no_score():
    with hw.start(Path(__file__).parent / "scoring.sql", feed=["payments"]) as pipeline:
        pipeline.feed("payments", {"id": [1, 2, 3], "cents": [500, 900_000, None], "abroad": [False, True, False]})
        small, large, incomplete = pipeline.query("SELECT risk, model FROM scores ORDER BY id")
    assert small["risk"] < 0.1 and large["risk"] > 0.9
    assert small["model"] == large["model"] == Scorer().name
    assert incomplete == {"risk": None, "model": None}
