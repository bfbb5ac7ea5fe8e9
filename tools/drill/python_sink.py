"""The Python sink that the drill submits. It posts rows to a service, each with its ID as the key."""

import json
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from http import HTTPStatus
from urllib.error import HTTPError

from highwater_sql import Batch, RefusedBatchError

HTTP = urllib.request.build_opener(urllib.request.ProxyHandler({}))


class Poster:
    def __init__(self, url: str, connections: str) -> None:
        self.url = url
        self.connections = int(connections)

    def write(self, batch: Batch) -> None:
        rows = [{**row, "key": key} for row, key in zip(batch.rows, batch.row_ids, strict=True)]
        shares = [rows[first :: self.connections] for first in range(min(self.connections, len(rows)))]
        with ThreadPoolExecutor(self.connections) as executor:
            list(executor.map(self.post, shares))

    def post(self, rows: list[dict[str, object]]) -> None:
        try:
            HTTP.open(self.url, json.dumps(rows).encode()).close()
        except HTTPError as error:
            if error.code == HTTPStatus.REQUEST_ENTITY_TOO_LARGE:
                raise RefusedBatchError("the service takes fewer rows at a time") from error
            raise
