"""Training and scoring share this module, so they cannot disagree about the features."""

import numpy as np
from numpy.typing import ArrayLike, NDArray


def features_of(cents: ArrayLike, abroad: ArrayLike) -> NDArray[np.float64]:
    """A row for each payment."""
    return np.column_stack([np.log1p(np.asarray(cents, dtype=float)), np.asarray(abroad, dtype=float)])
