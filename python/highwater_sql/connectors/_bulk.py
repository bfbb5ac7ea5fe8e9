"""The `_bulk` API, which OpenSearch and Elasticsearch share."""

from __future__ import annotations

import json
import re
from typing import Any

from .._batch import Batch
from .._errors import RefusedBatchError, RefusedRowsError, TemporaryError
from ._reconnect import is_temporary_status

REQUEST_SECONDS = 50
# The statuses of an item for which the document itself is to blame.
REFUSED = (400, 409, 413)
# Amazon's smaller instances take 10 MiB.
REQUEST_BYTES_MAX = 8 << 20
# These faults of the cluster or the index come with the statuses of bad documents, and some share their type, too.
OUTAGES = re.compile(r"cluster_block_exception|index_closed_exception|\w+: Validation Failed: .*shards open")
WRONG_SETTINGS = re.compile(
    r"invalid_index_name_exception|validation_exception|mapper_parsing_exception: Failed to parse mapping"
    r"|illegal_argument_exception: (no write index|pipeline with id|only write ops with an op_type of create)"
)


def document_id(row: dict[str, Any], key: list[str]) -> str:
    """The values of the key, joined by underscores. Those within the values are escaped, so that different keys have different IDs."""
    values = [row[name].hex() if isinstance(row[name], bytes) else str(row[name]) for name in key]
    return values[0] if len(values) == 1 else "_".join(value.replace("\\", "\\\\").replace("_", "\\_") for value in values)


class BulkWriter:
    def __init__(self, client: Any, index: str) -> None:
        self.client = client
        self.index = index

    def write(self, batch: Batch) -> None:
        ids = [document_id(row, batch.key) for row in batch.arrow.select(batch.key).to_pylist()] if batch.key else batch.row_ids
        ids = ids + [document_id(row, batch.key) for row in batch.deletes]
        # One such ID would fail the whole request, without a word about its row.
        if wrong := {
            index: f"the _id {id[:40]!r} must have 1 to 512 bytes" for index, id in enumerate(ids) if not 0 < len(id.encode()) <= 512
        }:
            raise RefusedRowsError(wrong)
        quoted = [json.dumps(id).encode() for id in ids]
        lines = [b'{"index":{"_id":%s}}\n%s\n' % pair for pair in zip(quoted, batch.messages)]
        lines += [b'{"delete":{"_id":%s}}\n' % id for id in quoted[len(lines) :]]
        body = b"".join(lines)
        # The server may take a single document that is larger.
        if len(body) > REQUEST_BYTES_MAX and len(lines) > 1:
            raise RefusedBatchError(f"the request has {len(body)} bytes")
        try:
            answer = self.client.bulk(index=self.index, body=body)
        except Exception as error:
            if getattr(error, "status_code", None) == 413:
                raise RefusedBatchError(f"document {ids[0]!r} is too large, in a request of {len(body)} bytes") from None
            if OUTAGES.search(str(error)):
                raise TemporaryError(str(error)) from error
            raise
        if answer["errors"]:
            check_items(answer["items"])

    def close(self) -> None:
        self.client.close()


def check_items(items: list[dict[str, Any]]) -> None:
    refused = {}
    for index, item in enumerate(items):
        [(action, result)] = item.items()
        if "error" not in result or (action == "delete" and result["status"] == 404):
            continue
        cause = f"{result['error'].get('type')}: {result['error'].get('reason')}"
        reason = f"document {result.get('_id')!r} is refused: {cause}"
        if is_temporary_status(result["status"]) or OUTAGES.match(cause):
            raise TemporaryError(reason)
        if result["status"] not in REFUSED or WRONG_SETTINGS.match(cause):
            raise RuntimeError(reason)
        refused[index] = reason
    if refused:
        raise RefusedRowsError(refused)
