"""Services that give bearer tokens: an OAuth provider, Google's and Azure's. The buckets of both clouds take them."""

import base64
import json
import math
import secrets
import time
from dataclasses import dataclass
from typing import Any

from web import RefusedError, Request, Response

CLIENT_ID, CLIENT_SECRET = "shop", "secret-of-the-shop"
GOOGLE_ACCOUNT = "shop@project.example.com"
PROJECTED_TOKEN = "projected.token"


def encode(part: dict[str, Any]) -> str:
    return base64.urlsafe_b64encode(json.dumps(part).encode()).decode().rstrip("=")


def decode(part: str) -> str:
    return base64.urlsafe_b64decode(part + "===").decode()


@dataclass
class Token:
    text: str
    principal: str
    scope: str
    expiry: float


class Tokens:
    """Tokens last for `lifetime` seconds."""

    def __init__(self) -> None:
        self.lifetime = 3600
        self.is_down = False
        self.issued: dict[str, Token] = {}
        self.metadata_requests: list[str] = []
        # The principals that have listed a bucket.
        self.readers: list[str] = []

    def issue(self, principal: str, scope: str) -> Response:
        expiry = math.ceil(time.time()) + self.lifetime
        text = f"{encode({'alg': 'none'})}.{encode({'sub': principal, 'exp': expiry, 'jti': secrets.token_hex(8)})}."
        self.issued[text] = Token(text, principal, scope, expiry)
        return 200, {"access_token": text, "token_type": "Bearer", "expires_in": self.lifetime}

    def verify(self, text: str) -> Token:
        if text not in self.issued:
            raise RefusedError("the token is not known")
        if self.issued[text].expiry < time.time():
            raise RefusedError("the token has expired")
        return self.issued[text]

    def answer_oauth(self, request: Request) -> Response:
        """The client credentials of RFC 6749, and the client assertion of Azure's workload identity."""
        form = request.form()
        basic = base64.b64encode(f"{CLIENT_ID}:{CLIENT_SECRET}".encode()).decode()
        if self.is_down:
            return 503, ""
        if form.get("client_assertion") == PROJECTED_TOKEN:
            return self.issue(form["client_id"], form["scope"])
        if request.headers.get("authorization") == f"Basic {basic}" and form.get("grant_type") == "client_credentials":
            return self.issue(CLIENT_ID, form.get("scope", ""))
        return 401, {"error": "invalid_client"}

    def answer_google(self, request: Request) -> Response:
        """The metadata server, and the exchange of a workload identity federation."""
        if request.method == "POST":
            form = json.loads(request.body) if request.body.startswith(b"{") else request.form()
            if PROJECTED_TOKEN not in form.values():
                return 400, {"error": "invalid_grant"}
            return self.issue("federated", form["scope"])
        self.metadata_requests.append(request.path)
        if request.headers.get("metadata-flavor") != "Google":
            return 403, ""
        return (200, GOOGLE_ACCOUNT) if request.path.endswith("/email") else self.issue(GOOGLE_ACCOUNT, request.query.get("scopes", ""))

    def answer_bucket(self, request: Request) -> Response:
        """An empty bucket of Google, or an empty container of Azure."""
        self.readers.append(self.verify(request.bearer()).principal)
        if "list-type" in request.query:
            return 200, "<ListBucketResult></ListBucketResult>"
        return (200, "<EnumerationResults><Blobs></Blobs></EnumerationResults>") if "comp" in request.query else (404, "")
