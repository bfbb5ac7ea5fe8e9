"""Sends the records of `logging` to the pipeline's log, unless the user's code configures logging itself."""

from __future__ import annotations

import json
import logging
from typing import Any

from .link import ALL, LINK, LOG

RECORD_CHARACTERS_MAX = 10_000


class PipelineLog(logging.Handler):
    def emit(self, record: logging.LogRecord) -> None:
        # HTTP clients log each request as INFO.
        if record.levelno < logging.WARNING and "-packages/" in record.pathname and not record.name.startswith("highwater"):
            return
        try:
            text = self.format(record)[:RECORD_CHARACTERS_MAX].encode(errors="replace").decode()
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
