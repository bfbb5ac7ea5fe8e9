"""The sink `opensearch`."""

from __future__ import annotations

from opensearchpy import OpenSearch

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
        if not all(each.startswith(("http://", "https://")) for each in url):
            raise ValueError("each URL must begin with http:// or https://")
        check_ca_file(ca_file, url)
        check_password(username, password)
        login = (username, password) if username else None
        client = OpenSearch(url, http_auth=login, headers=header, ca_certs=ca_file, timeout=REQUEST_SECONDS, max_retries=0)
        super().__init__(client, index)
