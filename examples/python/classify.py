"""Asks a model for the label of a text. mock_model.py stands in for the model."""

import asyncio
import json
from urllib.request import Request, urlopen

URL = "http://127.0.0.1:8000/classify"


def request_label(text: str) -> str:
    request = Request(URL, json.dumps({"text": text}).encode(), {"Content-Type": "application/json"})
    with urlopen(request, timeout=10) as response:
        return str(json.load(response)["label"])


async def classify(text: str) -> str:
    return await asyncio.to_thread(request_label, text)
