"""The services of AWS that give keys, and the check of Signature Version 4 by which all others take them."""

import hashlib
import hmac
import math
import re
import secrets
import time
from dataclasses import dataclass
from datetime import UTC, datetime
from urllib.parse import parse_qsl, quote, urlsplit

from web import RefusedError, Request, Response

ACCOUNT = "arn:aws:iam::123456789012"
POD_TOKEN = "token of the pod"
WEB_TOKEN = "token.of.the.service-account"


@dataclass
class Key:
    id: str
    secret: str
    token: str | None
    principal: str
    expiry: float

    def variables(self) -> dict[str, str]:
        return {"AWS_ACCESS_KEY_ID": self.id, "AWS_SECRET_ACCESS_KEY": self.secret}

    def profile(self) -> str:
        return f"aws_access_key_id = {self.id}\naws_secret_access_key = {self.secret}\n"

    def expiration(self) -> str:
        return datetime.fromtimestamp(self.expiry, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")


def signature(secret: str, moment: str, scope: str, canonical_request: list[str]) -> str:
    text = "\n".join(["AWS4-HMAC-SHA256", moment, scope, hashlib.sha256("\n".join(canonical_request).encode()).hexdigest()])
    key = f"AWS4{secret}".encode()
    for part in [*scope.split("/"), text]:
        key = hmac.digest(key, part.encode(), "sha256")
    return key.hex()


def canonical_query(query: dict[str, str]) -> str:
    return "&".join(f"{quote(name, safe='')}={quote(value, safe='')}" for name, value in sorted(query.items()))


class Aws:
    """An account in one region. Temporary keys last for `lifetime` seconds."""

    region = "eu-west-1"

    def __init__(self) -> None:
        self.lifetime = 3600
        self.keys: dict[str, Key] = {}
        self.has_instance_role = True
        # The number of requests for which the token service cannot reach the issuer of a web identity.
        self.issuer_outages = 0
        # The paths that the metadata services were asked for, and the principals that have listed a bucket.
        self.metadata_requests: list[str] = []
        self.readers: list[str] = []

    def issue(self, principal: str, is_temporary: bool = True) -> Key:
        token = secrets.token_urlsafe(30) + "+/=" if is_temporary else None
        expiry = math.ceil(time.time()) + self.lifetime if is_temporary else math.inf
        key = Key(secrets.token_hex(10).upper(), secrets.token_urlsafe(30), token, principal, expiry)
        self.keys[key.id] = key
        return key

    def user(self, name: str) -> Key:
        return self.issue(name, is_temporary=False)

    def verify(self, credential: str, token: str | None, moment: str, service: str, request: list[str], claimed: str) -> Key:
        key_id, _, scope = credential.partition("/")
        key = self.keys.get(key_id)
        if key is None or key.token != token or scope != f"{moment[:8]}/{self.region}/{service}/aws4_request":
            raise RefusedError("Access denied")
        if signature(key.secret, moment, scope, request) != claimed:
            raise RefusedError("the signature does not match")
        if key.expiry < time.time():
            raise RefusedError("the security token has expired")
        return key

    def verify_url(self, url: str, service: str) -> Key:
        """The key that has presigned `url`."""
        parts = urlsplit(url)
        query = dict(parse_qsl(parts.query))
        query.pop("User-Agent", None)
        claimed = query.pop("X-Amz-Signature", "")
        request = ["GET", "/", canonical_query(query), f"host:{parts.netloc}\n", "host", hashlib.sha256().hexdigest()]
        credential, moment = query.get("X-Amz-Credential", ""), query.get("X-Amz-Date", "")
        return self.verify(credential, query.get("X-Amz-Security-Token"), moment, service, request, claimed)

    def verify_headers(self, request: Request, service: str) -> Key:
        """The key that has signed `request`."""
        headers = request.headers
        found = re.search(r"Credential=(\S+), ?SignedHeaders=(\S+), ?Signature=(\w+)", headers.get("authorization", ""))
        if not found:
            raise RefusedError("the request is not signed")
        credential, names, claimed = found.groups()
        signed = "".join(f"{name}:{headers[name]}\n" for name in names.split(";"))
        # only S3 lets a request leave its body unsigned
        payload = headers.get("x-amz-content-sha256", "") if service == "s3" else hashlib.sha256(request.body).hexdigest()
        canonical = [request.method, request.path, canonical_query(request.query), signed, names, payload]
        return self.verify(credential, headers.get("x-amz-security-token"), headers["x-amz-date"], service, canonical, claimed)

    def answer_metadata(self, request: Request) -> Response:
        """Version 2 of EC2's metadata service, and the agent of EKS Pod Identity, which names each session differently."""
        self.metadata_requests.append(request.path)
        if request.path == "/pod" and request.headers.get("authorization") == POD_TOKEN:
            key = self.issue(f"pod/{secrets.token_hex(4)}")
        elif request.path == "/latest/api/token" and request.method == "PUT":
            return 200, "session"
        elif request.headers.get("x-aws-ec2-metadata-token") != "session":
            return 401, ""
        elif not self.has_instance_role:
            return 404, ""
        elif request.path.endswith("/security-credentials/"):
            return 200, "machine"
        else:
            key = self.issue("machine")
        fields = {"AccessKeyId": key.id, "SecretAccessKey": key.secret, "Token": key.token, "Expiration": key.expiration()}
        return 200, fields | {"Code": "Success"}

    def answer_sts(self, request: Request) -> Response:
        """A principal is the role, the session's name, and the one who has assumed it. Nobody may assume the role `forbidden`."""
        form = request.form()
        action, role = form["Action"], form["RoleArn"].rpartition("/")[2]
        if action == "AssumeRole":
            caller = self.verify_headers(request, "sts").principal.partition("/")[0]
        elif self.issuer_outages:
            self.issuer_outages -= 1
            return 400, "<ErrorResponse><Error><Code>IDPCommunicationError</Code><Message>no answer</Message></Error></ErrorResponse>"
        else:
            caller = "web" if form["WebIdentityToken"] == WEB_TOKEN else ""
        if role == "forbidden" or not caller:
            return 403, "<ErrorResponse><Error><Code>AccessDenied</Code><Message>not authorized</Message></Error></ErrorResponse>"
        key = self.issue("/".join(filter(None, [role, form["RoleSessionName"], caller, form.get("ExternalId")])))
        fields = {"AccessKeyId": key.id, "SecretAccessKey": key.secret, "SessionToken": key.token, "Expiration": key.expiration()}
        credentials = "".join(f"<{name}>{value}</{name}>" for name, value in fields.items())
        return 200, f"<{action}Response><{action}Result><Credentials>{credentials}</Credentials></{action}Result></{action}Response>"

    def answer_s3(self, request: Request) -> Response:
        """An empty bucket that cannot be written."""
        self.readers.append(self.verify_headers(request, "s3").principal)
        return (200, "<ListBucketResult></ListBucketResult>") if "list-type" in request.query else (404, "")
