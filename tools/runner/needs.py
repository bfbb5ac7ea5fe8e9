"""The servers and tools that tests need, each with a probe and with advice for a machine that lacks it."""

import os
import re
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Callable
from functools import cache
from pathlib import Path


def has(*programs: str) -> bool:
    return all(shutil.which(program) for program in programs)


def output_of(*command: str) -> str | None:
    """The standard output of a command, or None if it is missing or fails."""
    try:
        return subprocess.run(command, capture_output=True, text=True, check=True).stdout
    except OSError, subprocess.CalledProcessError:
        return None


def succeeds(*command: str) -> bool:
    return output_of(*command) is not None


def extend_path() -> None:
    """Adds the folders in which Debian keeps servers. Its psql on PATH is a Perl script that takes longer than most statements."""
    postgres = [os.environ.get("HIGHWATER_POSTGRES_BIN"), *sorted(Path("/usr/lib/postgresql").glob("*/bin"), reverse=True)]
    os.environ["PATH"] = os.pathsep.join(str(folder) for folder in [*postgres, os.environ["PATH"], "/usr/sbin"] if folder)


def postgres_version() -> int:
    version = re.search(r"\d+", output_of("initdb", "--version") or "")
    return int(version[0]) if version else 0


def can_make_namespaces() -> bool:
    name = f"highwater-probe-{os.getpid()}"
    if not succeeds("ip", "netns", "add", name):
        return False
    can_link = succeeds("ip", "-n", name, "link", "add", "name", "probe0", "type", "veth", "peer", "name", "probe1")
    return succeeds("ip", "netns", "delete", name) and can_link


def can_mount() -> bool:
    with tempfile.TemporaryDirectory() as folder:
        return succeeds("mount", "-t", "tmpfs", "-o", "size=1m", "none", folder) and succeeds("umount", folder)


INSTALL = "apt-get install -y"
JRE = (lambda: has("java", "mvn"), f"{INSTALL} openjdk-25-jre-headless maven")
JDK = (lambda: has("javac", "mvn"), f"{INSTALL} openjdk-25-jdk-headless maven")
NEEDS: dict[str, tuple[Callable[[], bool], str]] = {
    "Apicurio": JRE,
    "Azurite": (lambda: has("node", "npm"), f"{INSTALL} npm"),
    "Cassandra": JRE,
    "Chromium": (lambda: has("node", "npm", os.environ.get("CHROMIUM", "chromium")), f"{INSTALL} chromium npm"),
    "HDFS": JDK,
    "Iceberg": JDK,
    "Kafka": JRE,
    "kcat": (lambda: has("kcat"), f"{INSTALL} kcat"),
    "MariaDB": (lambda: has("mariadbd", "my_print_defaults"), f"{INSTALL} mariadb-server-core mariadb-client-core"),
    "Mosquitto": (lambda: has("mosquitto"), f"{INSTALL} mosquitto"),
    "mount namespaces": (
        lambda: has("openssl") and succeeds("unshare", "--mount", "mount", "--bind", "/etc/ssl", "/etc/ssl"),
        f"{INSTALL} openssl, and run as root with CAP_SYS_ADMIN",
    ),
    "MySQL": (lambda: has("micromamba") or "MySQL" in (output_of("mysqld", "--version") or ""), "put MySQL's mysqld or micromamba on PATH"),
    "Nessie": JRE,
    "network namespaces": (can_make_namespaces, f"{INSTALL} iproute2, and run as root with CAP_SYS_ADMIN and CAP_NET_ADMIN"),
    "OpenSearch": JRE,
    "OpenSSL": (lambda: has("openssl"), f"{INSTALL} openssl"),
    "other accounts": (lambda: succeeds("setpriv", "--reuid=65534", "curl", "--version"), f"{INSTALL} curl, and run as root"),
    "PgBouncer": (lambda: has("pgbouncer"), f"{INSTALL} pgbouncer"),
    "PostgreSQL": (lambda: has("initdb"), f"{INSTALL} postgresql"),
    "PostgreSQL 18": (
        lambda: postgres_version() >= 18,
        "micromamba create -p DIR -c conda-forge postgresql=18, and set HIGHWATER_POSTGRES_BIN=DIR/bin",
    ),
    "psql": (lambda: has("psql"), f"{INSTALL} postgresql-client"),
    "Python": (lambda: succeeds("python3", "-c", "import ensurepip"), f"{INSTALL} python3-venv"),
    "Redis": (lambda: has("redis-cli", "redis-check-rdb"), f"{INSTALL} redis-tools"),
    "S3": (lambda: has("micromamba", "curl", "openssl"), f"{INSTALL} curl openssl, and put micromamba on PATH"),
    "tmpfs mounts": (can_mount, "run as root with CAP_SYS_ADMIN"),
}

# These take many CPU seconds to start, so all tests of a program that need one of them share a process.
COSTLY = ["Kafka", "Cassandra", "MySQL", "MariaDB", "Iceberg", "HDFS", "S3", "Azurite"]

# A test may install these with a package manager that reads SSL_CERT_FILE.
DOWNLOADED = {"Azurite", "MySQL", "Python", "S3"}


def needs_of(reason: str) -> list[str]:
    """The needs in the reason of an `#[ignore]`, such as "slow, needs Kafka and kcat"."""
    _, found, text = reason.partition("needs ")
    needs = text.split(" and ") if found else []
    if unknown := set(needs) - NEEDS.keys():
        sys.exit(f"a test needs '{unknown.pop()}', which {__file__} does not list")
    return needs


@cache
def obstacle(reason: str) -> str | None:
    """Why a test that is ignored for this reason cannot run, or None if it can."""
    for need in needs_of(reason):
        is_met, advice = NEEDS[need]
        if not is_met():
            return f"needs {need}: {advice}"
    return None
