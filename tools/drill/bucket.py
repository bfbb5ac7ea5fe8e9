"""The S3 server that holds the cluster's log and the checkpoints."""

import os
import subprocess
import xml.etree.ElementTree as ET
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from urllib.parse import urlencode

from system import HTTP, ROOT, DrillError

STORE = "s3://highwater/drill"


@contextmanager
def serve_bucket(folder: Path) -> Iterator[dict[str, str]]:
    """Yields the environment variables that give access to the bucket. The server stops when its standard input is closed."""
    script = ROOT / "tools/stores/store.sh"
    env = {**os.environ, "TMPDIR": str(folder)}
    with subprocess.Popen([script, "s3"], env=env, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as server:
        assert server.stdout
        addresses = server.stdout.readline().split()
        if not addresses:
            raise DrillError("`tools/stores/store.sh s3` did not start")
        yield {
            "AWS_ENDPOINT_URL": addresses[0],
            "AWS_ALLOW_HTTP": "true",
            "AWS_REGION": "us-east-1",
            "AWS_ACCESS_KEY_ID": "key",
            "AWS_SECRET_ACCESS_KEY": "secret",
        }


def count_stored_bytes(bucket: dict[str, str], pipeline: str) -> int:
    """The size of a pipeline's folder in the store. Anyone may list this bucket."""
    query = {"list-type": "2", "prefix": f"drill/{pipeline}/"}
    total = 0
    while True:
        with HTTP.open(f"{bucket['AWS_ENDPOINT_URL']}/highwater?{urlencode(query)}", timeout=30) as response:
            page = ET.parse(response)
        total += sum(int(size.text or 0) for size in page.iterfind("{*}Contents/{*}Size"))
        if not (token := page.findtext("{*}NextContinuationToken")):
            return total
        query["continuation-token"] = token
