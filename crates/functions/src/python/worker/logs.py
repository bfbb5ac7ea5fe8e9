"""Sends the records of `logging` to the pipeline's log, unless the user's code configures logging itself."""

from __future__ import annotations

import json
import logging
from contextlib import suppress
from typing import Any
from urllib.parse import parse_qsl, quote_plus

from .link import ALL, LINK, LOG

RECORD_CHARACTERS_MAX = 10_000
# A shorter value would also match ordinary words and numbers of a message.
SECRET_CHARACTERS_MIN = 4

# The texts that errors and log records must not show.
SECRETS: set[str] = set()


def add_secret(value: str) -> None:
    """A message may quote only a part of an argument: a string of its JSON, a parameter of its URL, or the token after `Bearer`."""
    parts = [value, *(parameter for _, parameter in parse_qsl(value.partition("?")[2]))]
    with suppress(ValueError):
        parts += strings_in(json.loads(value))
    parts += [part.removeprefix("Bearer ") for part in parts]
    for part in parts:
        if len(part) >= SECRET_CHARACTERS_MIN:
            SECRETS.update((part, repr(part)[1:-1], quote_plus(part)))


def strings_in(value: Any) -> list[str]:
    if isinstance(value, (dict, list)):
        return [text for item in (value.values() if isinstance(value, dict) else value) for text in strings_in(item)]
    return [value] if isinstance(value, str) else []


def redacted(text: str) -> str:
    for secret in sorted(SECRETS, key=len, reverse=True):
        text = text.replace(secret, "******")
    return text


class PipelineLog(logging.Handler):
    def emit(self, record: logging.LogRecord) -> None:
        # HTTP clients log each request as INFO.
        if record.levelno < logging.WARNING and "-packages/" in record.pathname and not record.name.startswith("highwater"):
            return
        try:
            text = redacted(self.format(record))[:RECORD_CHARACTERS_MAX].encode(errors="replace").decode()
        except Exception:
            self.handleError(record)
            return
        source = record.filename if record.name == "root" else record.name
        LINK.send(LOG, ALL, json.dumps({"level": record.levelno, "source": source, "text": text}).encode())


def forward_logging() -> None:
    handler = PipelineLog()
    configure = logging.basicConfig
    configure(handlers=[handler], level=logging.INFO, format="%(message)s")

    def configure_instead(**options: Any) -> None:
        """`basicConfig` does nothing while the root logger has a handler, so ours makes room."""
        if handler in logging.root.handlers:
            logging.root.removeHandler(handler)
            logging.root.setLevel(logging.WARNING)
        configure(**options)

    logging.basicConfig = configure_instead
