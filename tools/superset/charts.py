"""Charts a time range in Apache Superset, from Highwater's PostgreSQL port and from a real PostgreSQL, and compares the data.

Superset runs in this process and gets the requests that its web application would send. `make superset` installs it.

    charts.py PROGRAM
"""

import itertools
import math
import os
import re
import secrets
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[2]
FIXTURES = ROOT / "tests/program/server/postgres"
ZONES = ["UTC", "America/New_York"]
DATE_GRAINS = ["P1D", "P1W", "P1M", "P3M", "P1Y"]
TIME_GRAINS = ["PT5S", "PT1M", "PT5M", "PT30M", "PT1H", *DATE_GRAINS]
CHARTS = [*itertools.product(["ts", "tz"], TIME_GRAINS), *itertools.product(["day"], DATE_GRAINS)]
METRICS = ["count(*)", "avg(price)", "sum(cents) / sum(id)"]
# It leaves out some rows of each column. Which rows of `tz` it has depends on the zone.
TIME_RANGE = "2026-01-01T00:00:00 : 2026-11-01T06:00:00"


def run(*command: str | Path, check: bool = True) -> str:
    return subprocess.run(command, cwd=FIXTURES, check=check, capture_output=True, text=True).stdout.strip()


def wait_for(what: str, probe: Callable[[], Any]) -> Any:
    for _ in range(600):
        if found := probe():
            return found
        time.sleep(0.2)
    sys.exit(f"timed out waiting for {what}")


def start_postgres(work: Path, cleanup: ExitStack) -> str:
    script = ROOT / "tools/postgres.sh"
    url = run(script, "start", work / "oracle")
    cleanup.callback(run, script, "stop", work / "oracle")
    run("psql", "-Xq", "-v", "ON_ERROR_STOP=1", url, "-f", "sales.psql")
    return f"postgresql://{url.split('/')[2]}/sales"


def start_highwater(program: Path, work: Path, cleanup: ExitStack) -> str:
    log = work / "server.log"
    command = [str(program), "server", "--port", "0", "--postgres", "0", "--dir", str(work / "server")]
    server = cleanup.enter_context(subprocess.Popen(command, cwd=FIXTURES, stderr=cleanup.enter_context(log.open("w"))))
    cleanup.callback(server.terminate)
    api = wait_for("the server", lambda: re.search(r"server at ([^,]+),", log.read_text()))[1]
    address = wait_for("the port", lambda: re.search(r"postgresql://([^/]+)/", log.read_text()))[1]
    run(program, "submit", "sales.sql", "--server", api)
    url = f"postgresql://highwater@{address}/sales"
    wait_for("the rows", lambda: run("psql", "-XAt", url, "-c", "SELECT count(*) FROM sales", check=False) == "5")
    return url


class Superset:
    """A new installation, and a client that is logged in to it."""

    def __init__(self, home: Path) -> None:
        config = home / "superset_config.py"
        config.write_text(f"SECRET_KEY = {secrets.token_hex()!r}\nWTF_CSRF_ENABLED = False\nLOG_LEVEL = 'ERROR'\n")
        os.environ.update(SUPERSET_HOME=str(home), SUPERSET_CONFIG_PATH=str(config))
        # Superset reads these variables when it is imported.
        from flask_appbuilder import Model
        from superset import appbuilder, db, security_manager
        from superset.app import create_app

        app = create_app()
        password = secrets.token_hex()
        with app.app_context():
            Model.metadata.create_all(db.engine)
            appbuilder.add_permissions(update_perms=True)
            security_manager.sync_role_definitions()
            role = security_manager.find_role("Admin")
            security_manager.add_user("admin", "admin", "admin", "admin@example.com", role, password)
        self.client = app.test_client()
        self.headers: dict[str, str] = {}
        login = self.post("security/login", username="admin", password=password, provider="db")
        self.headers["Authorization"] = f"Bearer {login['access_token']}"

    def post(self, route: str, **body: Any) -> Any:
        response = self.client.post(f"/api/v1/{route}", json=body, headers=self.headers)
        if response.status_code >= 300:
            sys.exit(f"{route} failed for {body}: {response.text}")
        return response.json

    def add_dataset(self, url: str, zone: str) -> int:
        address = f"{url}?options=-ctimezone%3D{zone}"
        database = self.post("database/", database_name=secrets.token_hex(4), sqlalchemy_uri=address)
        return int(self.post("dataset/", database=database["id"], schema="public", table_name="sales")["id"])

    def chart(self, dataset: int, column: str, grain: str) -> list[float]:
        """The times and values of a line chart, point after point."""
        axis = {"columnType": "BASE_AXIS", "label": column, "sqlExpression": column, "timeGrain": grain}
        query = {
            "columns": [{"expressionType": "SQL", **axis}],
            "metrics": [{"expressionType": "SQL", "sqlExpression": sql, "label": sql} for sql in METRICS],
            "filters": [{"col": column, "op": "TEMPORAL_RANGE", "val": TIME_RANGE}],
            "row_limit": 1000,
        }
        result = self.post("chart/data", datasource={"id": dataset, "type": "table"}, queries=[query], force=True)
        points = sorted([float(row[name]) for name in [column, *METRICS]] for row in result["result"][0]["data"])
        return [value for point in points for value in point]


def is_same(ours: list[float], theirs: list[float]) -> bool:
    pairs = zip(ours, theirs, strict=True)
    return len(ours) == len(theirs) > 0 and all(math.isclose(a, b, rel_tol=1e-14) for a, b in pairs)


def main() -> None:
    with ExitStack() as cleanup:
        work = Path(cleanup.enter_context(tempfile.TemporaryDirectory()))
        # PostgreSQL may run as another user.
        work.chmod(0o755)
        urls = [start_postgres(work, cleanup), start_highwater(Path(sys.argv[1]).resolve(), work, cleanup)]
        superset = Superset(work)
        for zone in ZONES:
            datasets = [superset.add_dataset(url, zone) for url in urls]
            for column, grain in CHARTS:
                theirs, ours = (superset.chart(dataset, column, grain) for dataset in datasets)
                if not is_same(ours, theirs):
                    sys.exit(f"{column} by {grain} in {zone}:\nHighwater  {ours}\nPostgreSQL {theirs}")
            print(f"{zone}: {len(CHARTS)} charts have the same data")


if __name__ == "__main__":
    main()
