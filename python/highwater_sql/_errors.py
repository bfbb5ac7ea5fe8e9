"""Highwater's errors as exceptions."""


class Error(Exception):
    """An error of Highwater, in the words of the command line."""


class InvalidError(Error):
    """The definition or the call is wrong."""


class DataError(Error):
    """The input holds something that the definition does not allow, or a function has raised an exception for a row."""


class UnavailableError(Error):
    """A service, a file or another process did not answer."""


class TemporaryError(Exception):
    """A function, a source or a sink raises it for a failure that will pass. The work is then repeated, and no row counts as bad."""


class RefusedRowsError(Exception):
    """A sink raises it for rows that its target will never accept. `reasons` has their indexes in `batch.rows + batch.deletes`."""

    def __init__(self, reasons: dict[int, str]) -> None:
        super().__init__(reasons)
        self.reasons = reasons


class RefusedBatchError(Exception):
    """A sink raises it if its target has applied nothing of a batch because it is too large. The sink then gets the batch in halves."""


KINDS: dict[str, type[Error]] = {"invalid": InvalidError, "not_found": InvalidError, "data": DataError, "unavailable": UnavailableError}
EXIT_CODES = {2: "invalid", 3: "data", 4: "unavailable"}


def error_of(kind: str, report: str) -> Error:
    return KINDS.get(kind, Error)(report.strip().removeprefix("error: "))
