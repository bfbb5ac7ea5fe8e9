"""Trains the model on generated payments, of which the large ones tend to be fraud."""

import argparse

import joblib
import numpy as np
from risk.features import features_of
from risk.scorer import MODEL_FILE
from sklearn.linear_model import LogisticRegression

PAYMENTS = 5000


def train(name: str, threshold: int) -> None:
    random = np.random.default_rng(0)
    cents = random.lognormal(9, 1.5, PAYMENTS)
    abroad = random.random(PAYMENTS) < 0.2
    is_fraud = cents * (1 + abroad) * random.lognormal(0, 0.5, PAYMENTS) > threshold
    joblib.dump((name, LogisticRegression().fit(features_of(cents, abroad), is_fraud)), MODEL_FILE)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("name", help="the name that each scored payment carries")
    parser.add_argument("--threshold", type=int, default=50_000, help="the cents above which a payment is probably fraud")
    train(**vars(parser.parse_args()))
