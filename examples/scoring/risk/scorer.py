"""The function `score` of scoring.sql."""

from pathlib import Path

import joblib
import pyarrow as pa

from .features import features_of

MODEL_FILE = Path(__file__).parent / "model.joblib"


class Scorer:
    def __init__(self) -> None:
        self.name, self.model = joblib.load(MODEL_FILE)

    def __call__(self, cents: pa.Array, abroad: pa.Array) -> list[tuple[float, str]]:
        risks = self.model.predict_proba(features_of(cents, abroad))[:, 1]
        return [(risk, self.name) for risk in risks.tolist()]
