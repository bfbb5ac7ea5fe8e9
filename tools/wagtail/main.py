"""Replays the migrations of Django and Wagtail under a mirror, with writes and kills, and compares each copy with its table."""

import argparse
import os
import random
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import django
import pymysql
from django.conf import settings
from django.db import connections
from django.db.migrations.executor import MigrationExecutor

from lakes import Lakes
from pipeline import Pipeline
from rows import differing_tables, write_some_rows

TOOLS = Path(__file__).resolve().parent.parent
APPS = [
    *(f"django.contrib.{name}" for name in ("admin", "auth", "contenttypes", "sessions")),
    *(f"wagtail.{name}" for name in ("admin", "documents", "embeds", "images", "search", "users")),
    *(f"wagtail.contrib.{name}" for name in ("forms", "redirects", "search_promotions")),
    "taggit",
    "wagtail",
]
# No migration depends on the rows of these tables, so they are also written while one runs.
BUSY_TABLES = {"auth_user", "django_session", "taggit_tag"}
CATCH_UP_SECONDS = 300


class Database:
    """Copies in PostgreSQL or MySQL, with the same methods as `Lakes`."""

    write = staticmethod(write_some_rows)
    lagging = differing = staticmethod(differing_tables)

    def __init__(self, kind: str, url: str) -> None:
        self.options = f"'connector' = '{kind}', 'url' = '{url}/copies', 'table-name' = '{{table}}'"

    def destinations(self) -> dict[str, str]:
        return {"site": self.options}


def catch_up(mirror: Pipeline, find_differing: Callable[[], list[str]]) -> None:
    deadline = time.monotonic() + CATCH_UP_SECONDS
    while differing := find_differing():
        mirror.expect_running()
        if time.monotonic() > deadline:
            sys.exit(f"These copies differ: {', '.join(differing)}. See {mirror.log}")
        time.sleep(1)


def start_server(kind: str, folder: Path) -> str:
    """Starts a server that ends with this process, and returns its URL without a database."""
    command = [str(TOOLS / f"{kind}.sh"), "start", str(folder / kind), "--watch-pid", str(os.getpid())]
    return f"{kind}://{urlsplit(subprocess.check_output(command, text=True).strip()).netloc}"


def django_database(url: str, name: str) -> dict[str, Any]:
    address = urlsplit(url)
    engine = "django.db.backends." + ("mysql" if address.scheme == "mysql" else "postgresql")
    return {"ENGINE": engine, "HOST": address.hostname, "PORT": address.port, "USER": address.username, "NAME": name}


def set_up(source: str, target: str, folder: Path) -> dict[str, str]:
    """Starts the servers, and returns their URLs by kind."""
    urls = {kind: start_server(kind, folder) for kind in {source, target}}
    # Each server has a database with the name of its kind, from which the others are created.
    databases = {kind: django_database(url, kind) for kind, url in urls.items()}
    databases |= {"default": django_database(urls[source], "site"), "copies": django_database(urls[target], "copies")}
    pymysql.install_as_MySQLdb()
    settings.configure(DATABASES=databases, INSTALLED_APPS=APPS, SECRET_KEY="unused", STATIC_URL="/static/", TIME_ZONE="UTC")
    for kind, name in (source, "site"), (target, "copies"):
        connections[kind].cursor().execute(f"CREATE DATABASE {name}")
    django.setup()
    return urls


def write_definition(path: Path, source: str, url: str, copies: Database | Lakes) -> None:
    tables = f"'connector' = '{source}', 'url' = '{url}/site', 'table-name' = '*'"
    mirrors = [f"CREATE MIRROR {name} FROM ({tables}) INTO ({options});" for name, options in copies.destinations().items()]
    path.write_text("\n".join(["SET 'pipeline.name' = 'site'; SET 'checkpoint_store' = 'store';", *mirrors]))


def write_continuously(copies: Database | Lakes, turn: threading.Lock, chance: random.Random) -> None:
    while True:
        with turn:
            copies.write(chance, BUSY_TABLES)
        time.sleep(0.2)


def replay(mirror: Pipeline, copies: Database | Lakes, chance: random.Random, compared_share: float) -> None:
    turn = threading.Lock()
    threading.Thread(target=write_continuously, args=(copies, turn, random.Random(chance.random())), daemon=True).start()

    def after_migration(action: str, migration: object = None, _fake: bool = False) -> None:
        if action != "apply_success":
            return
        mirror.expect_running()
        with turn:
            copies.write(chance)
        event = "applied"
        if chance.random() < 0.06:
            event = "killed after"
            mirror.kill()
            mirror.start()
        elif chance.random() < compared_share:
            event = "equal after"
            with turn:
                catch_up(mirror, copies.lagging)
        print(event, migration)

    executor = MigrationExecutor(connections["default"], after_migration)
    executor.migrate(executor.loader.graph.leaf_nodes())
    turn.acquire()
    catch_up(mirror, copies.lagging)
    for _ in range(10):
        copies.write(chance)
    catch_up(mirror, copies.differing)
    tables = connections["default"].introspection.table_names()
    print(f"All {len(tables)} copies equal their tables, after {mirror.kills} kills.")
    if isinstance(copies, Lakes):
        copies.report()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", type=Path, help="the highwater program")
    parser.add_argument("source", choices=["postgres", "mysql"])
    parser.add_argument("target", choices=["postgres", "mysql", "lakes"], help="lakes are Iceberg and Delta, beside Spark")
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 32))
    parser.add_argument("--compare", type=float, default=0.3, help="the share of migrations after which the copies must catch up")
    parser.add_argument("--retention", type=int, default=120, help="the seconds of history that Spark leaves in lakes")
    arguments = parser.parse_args()
    folder = Path(tempfile.mkdtemp(prefix="highwater-wagtail-"))
    folder.chmod(0o755)
    print(f"seed {arguments.seed}, log in {folder}")
    program, source, target = arguments.program.resolve(), arguments.source, arguments.target
    urls = set_up(source, source if target == "lakes" else target, folder)
    copies: Database | Lakes
    if target == "lakes":
        copies = Lakes(program, folder, arguments.retention, random.Random(arguments.seed))
    else:
        copies = Database(target, urls[target])
    write_definition(folder / "mirror.sql", source, urls[source], copies)
    mirror = Pipeline(program, folder / "mirror.sql")
    try:
        replay(mirror, copies, random.Random(arguments.seed), arguments.compare)
    finally:
        mirror.kill()


if __name__ == "__main__":
    main()
