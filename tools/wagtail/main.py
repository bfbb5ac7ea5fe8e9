"""Replays the migrations of Django and Wagtail under a mirror, with writes and kills, and compares each copy with its table."""

import argparse
import os
import random
import signal
import subprocess
import sys
import tempfile
import threading
import time
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import django
import pymysql
from django.conf import settings
from django.db import connections
from django.db.migrations.executor import MigrationExecutor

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


class Mirror:
    """`highwater run`, which is started again only after this script has killed it."""

    def __init__(self, program: Path, folder: Path) -> None:
        self.program = program
        self.folder = folder
        self.kills = 0
        self.start()

    def start(self) -> None:
        command = [str(self.program), "run", "mirror.sql", "--log", "info", "--workers", str(1 + self.kills % 2)]
        with (self.folder / "log").open("a") as log:
            self.process = subprocess.Popen(command, cwd=self.folder, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def kill(self) -> None:
        """Kills the supervisor and the pipeline's process."""
        if self.process.poll() is None:
            self.process.send_signal(signal.SIGSTOP)
            subprocess.run(["pkill", "-KILL", "-P", str(self.process.pid)], check=False)
            self.process.kill()
        self.process.wait()
        self.kills += 1

    def expect_running(self) -> None:
        if self.process.poll() is not None:
            sys.exit(f"The mirror has ended. See {self.folder}/log")

    def catch_up(self) -> None:
        deadline = time.monotonic() + CATCH_UP_SECONDS
        while differing := differing_tables():
            self.expect_running()
            if time.monotonic() > deadline:
                sys.exit(f"These copies differ: {', '.join(differing)}. See {self.folder}/log")
            time.sleep(1)


def start_server(kind: str, folder: Path) -> str:
    """Starts a server that ends with this process, and returns its URL without a database."""
    command = [str(TOOLS / f"{kind}.sh"), "start", str(folder / kind), "--watch-pid", str(os.getpid())]
    return f"{kind}://{urlsplit(subprocess.check_output(command, text=True).strip()).netloc}"


def django_database(url: str, name: str) -> dict[str, Any]:
    address = urlsplit(url)
    engine = "django.db.backends." + ("mysql" if address.scheme == "mysql" else "postgresql")
    return {"ENGINE": engine, "HOST": address.hostname, "PORT": address.port, "USER": address.username, "NAME": name}


def set_up(source: str, target: str, folder: Path) -> None:
    urls = {kind: start_server(kind, folder) for kind in {source, target}}
    # Each server has a database with the name of its kind, from which the others are created.
    databases = {kind: django_database(url, kind) for kind, url in urls.items()}
    databases |= {"default": django_database(urls[source], "site"), "copies": django_database(urls[target], "copies")}
    pymysql.install_as_MySQLdb()
    settings.configure(DATABASES=databases, INSTALLED_APPS=APPS, SECRET_KEY="unused", STATIC_URL="/static/", TIME_ZONE="UTC")
    for kind, name in (source, "site"), (target, "copies"):
        connections[kind].cursor().execute(f"CREATE DATABASE {name}")
    django.setup()
    (folder / "mirror.sql").write_text(
        f"""SET 'pipeline.name' = 'site'; SET 'checkpoint_store' = 'store';
        CREATE MIRROR site FROM ('connector' = '{source}', 'url' = '{urls[source]}/site', 'table-name' = '*')
        INTO ('connector' = '{target}', 'url' = '{urls[target]}/copies', 'table-name' = '{{table}}');"""
    )


def write_continuously(turn: threading.Lock, chance: random.Random) -> None:
    while True:
        with turn:
            write_some_rows(chance, BUSY_TABLES)
        time.sleep(0.2)


def replay(mirror: Mirror, chance: random.Random, compared_share: float) -> None:
    turn = threading.Lock()
    threading.Thread(target=write_continuously, args=(turn, random.Random(chance.random())), daemon=True).start()

    def after_migration(action: str, migration: object = None, _fake: bool = False) -> None:
        if action != "apply_success":
            return
        mirror.expect_running()
        write_some_rows(chance)
        event = "applied"
        if chance.random() < 0.06:
            event = "killed after"
            mirror.kill()
            mirror.start()
        elif chance.random() < compared_share:
            event = "equal after"
            with turn:
                mirror.catch_up()
        print(event, migration)

    executor = MigrationExecutor(connections["default"], after_migration)
    executor.migrate(executor.loader.graph.leaf_nodes())
    turn.acquire()
    mirror.catch_up()
    for _ in range(10):
        write_some_rows(chance)
    mirror.catch_up()
    tables = connections["default"].introspection.table_names()
    print(f"All {len(tables)} copies equal their tables, after {mirror.kills} kills.")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", type=Path, help="the highwater program")
    parser.add_argument("source", choices=["postgres", "mysql"])
    parser.add_argument("target", choices=["postgres", "mysql"])
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 32))
    parser.add_argument("--compare", type=float, default=0.3, help="the share of migrations after which the copies must catch up")
    arguments = parser.parse_args()
    folder = Path(tempfile.mkdtemp(prefix="highwater-wagtail-"))
    folder.chmod(0o755)
    print(f"seed {arguments.seed}, log in {folder}")
    set_up(arguments.source, arguments.target, folder)
    mirror = Mirror(arguments.program.resolve(), folder)
    try:
        replay(mirror, random.Random(arguments.seed), arguments.compare)
    finally:
        mirror.kill()


if __name__ == "__main__":
    main()
