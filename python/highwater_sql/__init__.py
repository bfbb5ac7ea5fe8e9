"""Highwater, a stream processor: SQL over frames, pipelines for scripts and tests, and a client of its server."""

from importlib import metadata

from ._batch import Batch
from ._client import Client
from ._engine import program
from ._errors import DataError, Error, InvalidError, RefusedBatchError, RefusedRowsError, TemporaryError, UnavailableError
from ._functions import Context, function
from ._pipeline import Pipeline, Subscription, sql, start
from ._rows import Rows

__all__ = [
    "Batch",
    "Client",
    "Context",
    "DataError",
    "Error",
    "InvalidError",
    "Pipeline",
    "RefusedBatchError",
    "RefusedRowsError",
    "Rows",
    "Subscription",
    "TemporaryError",
    "UnavailableError",
    "__version__",
    "function",
    "program",
    "sql",
    "start",
]

__version__ = metadata.version("highwater-sql")
