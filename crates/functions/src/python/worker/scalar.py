"""Functions that give a value for each row: called with its values, or with the arrays of a batch."""

from __future__ import annotations

import reprlib
from collections.abc import Callable, Iterator, Mapping
from typing import Any

import pyarrow as pa

from .function import MISFIT_HELP, Function, shown_call
from .link import BAD_ROW, INVALID, Failure
from .values import Misfit, array_of, copier, is_plain_cast, values_of

BAD_ROW_HELP = "catch it in the function, or SET 'expression_errors' to 'null' or 'bad_record'"
RESULT_BYTES_MAX = 1 << 30


class Outcomes:
    """The results of a function for a batch. A row that fails ends the batch, unless the pipeline tolerates such rows."""

    def __init__(self, function: Function, call_of: Callable[[int], str]) -> None:
        self.function, self.call_of = function, call_of
        self.failures: dict[int, str] = {}

    def fail(self, row: int, failure: Failure) -> None:
        if failure.kind != BAD_ROW or not self.function.declared["tolerant"]:
            raise failure from None
        self.failures[row] = failure.message

    def raised(self, row: int, error: BaseException) -> None:
        if isinstance(error, Misfit):
            self.fail(row, self.mismatch(f"the result of {self.call_of(row)} is", error))
        else:
            self.fail(row, self.function.raised(self.call_of(row), error, BAD_ROW_HELP))

    def mismatch(self, subject: str, error: Exception) -> Failure:
        return Failure(BAD_ROW, f"{subject} no {self.function.declared['returns']}: {error}", MISFIT_HELP)

    def of_calls(self, calls: Iterator[Any], rows: int, call_again: Callable[[int], Any] | None = None) -> list[pa.RecordBatch]:
        """Takes a result for each row from `calls`, which goes on after an exception as `map` does."""
        function = self.function
        calls = map(copier(function.type), calls) if function.type.num_fields else calls
        results: list[Any] = []
        while len(results) < rows:
            numbers = range(function.calls + 1, function.calls + 1 + rows - len(results))
            try:
                # unlike `extend`, a loop does not take a function's StopIteration for the end
                for function.calls in numbers:
                    results.append(next(calls))
            except (Exception, SystemExit) as error:
                results.append(self.recovered(len(results), error, call_again))
        return self.of_values(results)

    def recovered(self, row: int, error: BaseException, call_again: Callable[[int], Any] | None) -> Any:
        if call_again:
            try:
                return self.function.repeat(lambda: copier(self.function.type)(call_again(row)), error)
            except (Exception, SystemExit) as last:
                error = last
        self.raised(row, error)
        return None

    def of_values(self, results: list[Any]) -> list[pa.RecordBatch]:
        of = self.function.type
        try:
            return self.of_column(array_of(results, of))
        except Failure:
            raise
        except Exception:
            for row, result in enumerate(results):
                try:
                    array_of([result], of)
                except Exception as error:
                    self.fail(row, self.mismatch(f"{self.call_of(row)} has returned {reprlib.repr(result)}, which is", error))
                    results[row] = None
        try:
            column = array_of(results, of)
        except Exception as error:
            raise self.mismatch(f"the results of {self.function.name}() together are", error) from None
        return self.of_column(column)

    def of_column(self, column: pa.Array) -> list[pa.RecordBatch]:
        rows = len(column)
        if isinstance(column, pa.ChunkedArray) or column.nbytes > RESULT_BYTES_MAX:
            message = f"{self.function.name}() has returned more than {RESULT_BYTES_MAX >> 30} GiB for {rows} rows"
            raise Failure(BAD_ROW, message, "return smaller values")
        failures = pa.array(map(self.failures.get, range(rows)), pa.string()) if self.failures else pa.nulls(rows, pa.string())
        return [pa.record_batch([column, failures], names=["value", "failure"])]


class RowFunction(Function):
    def __init__(self, declared: dict[str, Any], columns: pa.Schema, code: bytes) -> None:
        super().__init__(declared, columns, code)
        self.body = self.method("__call__", "*", awaited=declared["call"]["kind"] == "async")

    def rows_of(self, table: pa.RecordBatch) -> tuple[list[list[Any]], Outcomes]:
        columns = self.values(table, BAD_ROW_HELP)
        return columns, Outcomes(self, lambda row: shown_call(self.name, zip(table.schema.names, (column[row] for column in columns))))

    def call(self, table: pa.RecordBatch) -> list[pa.RecordBatch]:
        try:
            columns, outcomes = self.rows_of(table)
        except Failure as failure:
            return self.in_halves(table, failure)

        def call_again(row: int) -> Any:
            # The arguments are converted anew, since the first call may have changed them.
            return self.body(*(value for [value] in self.values(table.slice(row, 1), BAD_ROW_HELP)))

        return outcomes.of_calls(map(self.body, *columns), len(table), call_again)

    def in_halves(self, table: pa.RecordBatch, failure: Failure) -> list[pa.RecordBatch]:
        """Finds the rows that `table` has failed for as a whole."""
        outcomes = Outcomes(self, str)
        outcomes.fail(0, failure)
        if len(table) == 1:
            return outcomes.of_column(pa.nulls(1, self.type))
        middle = len(table) // 2
        return [pa.concat_batches(self.call(table.slice(0, middle)) + self.call(table.slice(middle)))]


class ArrowFunction(RowFunction):
    def call(self, table: pa.RecordBatch) -> list[pa.RecordBatch]:
        outcomes = Outcomes(self, str)
        try:
            column = self.column_of(table, outcomes)
        except Failure as failure:
            return self.in_halves(table, failure)
        finally:
            self.calls += 1
        return outcomes.of_column(column)

    def column_of(self, table: pa.RecordBatch, outcomes: Outcomes) -> pa.Array:
        try:
            try:
                result = self.body(*table.columns)
            except Exception as first:
                result = self.repeat(lambda: self.body(*table.columns), first)
        except (Exception, SystemExit) as error:
            raise self.raised(f"{self.name}()", error, BAD_ROW_HELP) from None
        if isinstance(result, (str, bytes, Mapping, set)) or not hasattr(result, "__len__") or len(result) != len(table):
            message = f"{self.name}() has returned {reprlib.repr(result)} for {len(table)} rows"
            raise Failure(INVALID, message, "with 'call' = 'arrow' it returns an array with a value for each row")
        try:
            is_of_objects = getattr(result, "dtype", None) == "O"
            if hasattr(result, "__arrow_c_stream__") and not is_of_objects:
                result = pa.chunked_array(result).combine_chunks()
            elif getattr(result, "ndim", 0) == 1 and not is_of_objects:
                result = pa.array(result)
            if isinstance(result, pa.Array) and is_plain_cast(result.type, self.type):
                return result.cast(self.type)
            return array_of(list(map(copier(self.type), values_of(result) if isinstance(result, pa.Array) else result)), self.type)
        except Exception as error:
            raise outcomes.mismatch(f"a result of {self.name}() is", error) from None
