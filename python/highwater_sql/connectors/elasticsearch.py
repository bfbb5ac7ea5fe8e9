"""The sink `elasticsearch`."""

from __future__ import annotations

from elasticsearch import Elasticsearch

from ._bulk import REQUEST_SECONDS, BulkWriter
from ._login import check_ca_file, check_password


class Index(BulkWriter):
    def __init__(
        self,
        url: list[str],
        index: str,
        username: str | None = None,
        password: str = "",
        header: dict[str, str] | None = None,
        ca_file: str | None = None,
    ) -> None:
        check_ca_file(ca_file, url)
        check_password(username, password)
        login = (username, password) if username else None
        tls = {"ca_certs": ca_file} if ca_file else {}
        client = Elasticsearch(url, basic_auth=login, headers=header or {}, request_timeout=REQUEST_SECONDS, max_retries=0, **tls)
        super().__init__(client, index)
