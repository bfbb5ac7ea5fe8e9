"""A registry with Confluent's interface that has one schema, and the logins of rented ones."""

import json
from collections.abc import Callable

from tokens import Tokens
from web import Request, Response

CLUSTER, POOL = "lsrc-abc123", "pool-abcd"
SCHEMA = {"type": "record", "name": "Order", "fields": [{"name": "id", "type": "long"}]}


def record(schema_id: int, number: int) -> bytes:
    """A record with a `number` below 64. All ids stand for `SCHEMA`."""
    return b"\0" + schema_id.to_bytes(4, "big") + bytes([2 * number])


def answer(request: Request) -> Response:
    return 200, {"schema": json.dumps(SCHEMA)} if request.path.startswith("/schemas/ids/") else []


def with_oauth(tokens: Tokens, used: set[str]) -> Callable[[Request], Response]:
    """Confluent's client for registries sends two headers with each token, without which Confluent Cloud answers 401."""

    def checked(request: Request) -> Response:
        if (request.headers.get("target-sr-cluster"), request.headers.get("confluent-identity-pool-id")) != (CLUSTER, POOL):
            return 401, {"error_code": 401, "message": "Unauthorized"}
        used.add(tokens.verify(request.bearer()).text)
        return answer(request)

    return checked
