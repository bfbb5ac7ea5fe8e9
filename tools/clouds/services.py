"""The rules of managed Kafka services, each with its source. No real service was used to find them.

Times are much shorter than the real ones. The rules of all services are those of Kafka's KIP-368: a session ends with its credential, and
a connection that logs in again must keep its principal. All of them demand TLS, and Confluent Cloud a server name in its handshake.
"""

import base64
import hashlib
import hmac
import json
import secrets
import time
from collections.abc import Callable
from urllib.parse import parse_qs, urlsplit

from aws import Aws
from front import Api, Login, NewTopic, Rules
from tokens import Tokens, decode
from web import RefusedError

INVALID_CONFIG, POLICY_VIOLATION = 40, 44

# The time after which a connection with a password has to log in again.
SESSION_SECONDS = 4

USER, PASSWORD = "shop", "password-of-the-shop"
CLUSTER, POOL = "lkc-abc123", "pool-abcd"
NAMESPACE = "shop.example.com"
CONNECTION_STRING = f"Endpoint=sb://{NAMESPACE}/;SharedAccessKeyName=shop;SharedAccessKey=a2V5Cg=="

Authenticate = Callable[[list[bytes]], Login | bytes]


def session_of(user: str, reply: bytes = b"") -> Login:
    """A password is never renewed, so each period of a session's length counts as another credential."""
    return Login(user, str(time.time() // SESSION_SECONDS), time.time() + SESSION_SECONDS, reply)


def plain(user: str, password: str) -> Authenticate:
    """RFC 4616."""

    def authenticate(messages: list[bytes]) -> Login:
        if messages[0].decode().split("\0")[1:] != [user, password]:
            raise RefusedError("Authentication failed")
        return session_of(user)

    return authenticate


def scram(messages: list[bytes]) -> Login | bytes:
    """SCRAM-SHA-256: RFC 5802 and RFC 7677."""
    salt, rounds = b"salt of the shop", 4096
    first = messages[0].decode().split(",", 2)[2]
    attributes = dict(attribute.split("=", 1) for attribute in first.split(","))
    if len(messages) == 1:
        return f"r={attributes['r']}{secrets.token_hex(8)},s={base64.b64encode(salt).decode()},i={rounds}".encode()
    final, _, proof = messages[2].decode().rpartition(",p=")
    signed = ",".join([first, messages[1].decode(), final]).encode()
    salted = hashlib.pbkdf2_hmac("sha256", PASSWORD.encode(), salt, rounds)
    client_key, server_key = (hmac.digest(salted, name, "sha256") for name in (b"Client Key", b"Server Key"))
    expected = bytes(a ^ b for a, b in zip(client_key, hmac.digest(hashlib.sha256(client_key).digest(), signed, "sha256"), strict=True))
    if attributes["n"] != USER or base64.b64decode(proof) != expected:
        raise RefusedError("Authentication failed")
    return session_of(USER, b"v=" + base64.b64encode(hmac.digest(server_key, signed, "sha256")))


def bearer(messages: list[bytes]) -> tuple[str, dict[str, str]]:
    """The token and the extensions of an OAUTHBEARER login: RFC 7628."""
    pairs = dict(pair.split("=", 1) for pair in messages[0].decode().split("\x01")[1:] if pair)
    return pairs.pop("auth").removeprefix("Bearer "), pairs


def confluent_topics(topic: NewTopic) -> tuple[int, str] | None:
    """Confluent Cloud's "Configuration Reference for Topics": three replicas, and segments of at least 50 MiB."""
    if topic.replicas not in (-1, 3):
        return POLICY_VIOLATION, "Topic replication factor must be 3"
    if int(topic.settings.get("segment.bytes", 100 << 20)) < 50 << 20:
        return POLICY_VIOLATION, "Config property 'segment.bytes' must be at least 52428800"
    return None


def confluent_key() -> Rules:
    """The usual properties of Confluent Cloud's clients: PLAIN, with an API key and its secret."""
    return Rules("PLAIN", plain(USER, PASSWORD), confluent_topics)


def confluent_oauth(tokens: Tokens) -> Rules:
    """As those clients log in with OAuth: a token counts only with the extensions (KIP-342) that name the cluster and the pool."""

    def authenticate(messages: list[bytes]) -> Login:
        text, extensions = bearer(messages)
        if extensions != {"logicalCluster": CLUSTER, "identityPoolId": POOL}:
            raise RefusedError("Authentication failed: 1 extensions are invalid! They are: logicalCluster")
        token = tokens.verify(text)
        return Login(token.principal, text, token.expiry)

    return Rules("OAUTHBEARER", authenticate, confluent_topics)


def msk(aws: Aws) -> Rules:
    """aws-msk-iam-sasl-signer-python: the token is a presigned URL of the action Connect, and the principal has the session's name.

    "Amazon MSK quota": a broker of the type kafka.t3.small takes four new connections with IAM a second. The text of the refusal is
    from the README of aws-msk-iam-auth.
    """

    def authenticate(messages: list[bytes]) -> Login:
        url = decode(bearer(messages)[0])
        parts = urlsplit(url)
        if parts.netloc != f"kafka.{aws.region}.amazonaws.com" or parse_qs(parts.query).get("Action") != ["kafka-cluster:Connect"]:
            raise RefusedError("Access denied")
        key = aws.verify_url(url, "kafka-cluster")
        return Login(key.principal, key.id, min(key.expiry, time.time() + 900))

    return Rules("OAUTHBEARER", authenticate, connections_per_second=4)


def msk_serverless(aws: Aws) -> Rules:
    """As `msk`, with 100 connections a second. "Configuration properties for MSK Serverless clusters" lists what a topic may set."""
    editable = {"cleanup.policy", "compression.type", "max.message.bytes", "retention.bytes", "retention.ms"}
    editable |= {"message.timestamp.difference.max.ms", "message.timestamp.type"}

    def policy(topic: NewTopic) -> tuple[int, str] | None:
        others = sorted(topic.settings.keys() - editable)
        return (INVALID_CONFIG, f"Modification of {others[0]} config is not allowed.") if others else None

    return Rules("OAUTHBEARER", msk(aws).authenticate, policy, connections_per_second=100)


def event_hubs(tokens: Tokens | None) -> Rules:
    """The Standard tier, with a token of Entra ID or else with a connection string. Only higher tiers have transactions.

    Azure's "Recommended configurations for Apache Kafka clients": the service closes a connection that is idle for 240 s, or whose
    request has more than 1,046,528 bytes. The versions of requests are those of Kafka 1.0, the oldest that the service supports.
    """

    def authenticate(messages: list[bytes]) -> Login:
        assert tokens
        token = tokens.verify(bearer(messages)[0])
        if token.scope != f"https://{NAMESPACE}/.default":
            raise RefusedError("Invalid tenant name or audience")
        return Login(token.principal, token.text, token.expiry)

    return Rules(
        "OAUTHBEARER" if tokens else "PLAIN",
        authenticate if tokens else plain("$ConnectionString", CONNECTION_STRING),
        has_transactions=False,
        newest_versions={Api.PRODUCE: 5, Api.FETCH: 6, Api.METADATA: 5},
        request_bytes_max=1_046_528,
        idle_seconds=5,
    )


def google(tokens: Tokens) -> Rules:
    """GcpLoginCallbackHandler of Google's Java library: an access token in the third part of a JWT, whose subject is its account."""

    def authenticate(messages: list[bytes]) -> Login:
        header, claims, text = map(decode, bearer(messages)[0].split("."))
        token = tokens.verify(text)
        is_right = json.loads(header)["alg"] == "GOOG_OAUTH2_TOKEN" and json.loads(claims)["scope"] == "kafka"
        if not is_right or json.loads(claims)["sub"] != token.principal:
            raise RefusedError("Authentication failed")
        return Login(token.principal, text, token.expiry)

    return Rules("OAUTHBEARER", authenticate)


def redpanda() -> Rules:
    """Redpanda Cloud's users log in with SCRAM. By their reports, a serverless cluster refuses a topic that sets segment.ms."""

    def policy(topic: NewTopic) -> tuple[int, str] | None:
        return (POLICY_VIOLATION, "segment.ms is not allowed") if "segment.ms" in topic.settings else None

    return Rules("SCRAM-SHA-256", scram, policy)
