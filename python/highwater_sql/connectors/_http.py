"""The HTTP client of the web feeds."""

from __future__ import annotations

import httpx


def client_for(url: str, header: dict[str, str] | None, timeout: httpx.Timeout) -> httpx.Client:
    """A client that follows redirects, but sends `header` only to the origin of `url`. httpx itself drops only `Authorization`."""
    own = httpx.URL(url)
    # A host that redirects to HTTPS has had the headers already.
    origins = {(own.scheme, own.host, own.port), ("https", own.host, own.port)}

    def drop_headers_elsewhere(request: httpx.Request) -> None:
        if (request.url.scheme, request.url.host, request.url.port) not in origins:
            for name in header or ():
                request.headers.pop(name, None)
            request.headers["Host"] = request.url.netloc.decode()

    return httpx.Client(headers=header, timeout=timeout, follow_redirects=True, event_hooks={"request": [drop_headers_elsewhere]})
