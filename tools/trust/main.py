"""Checks that a program trusts the system's certificate authorities in an empty environment: python3 main.py PROGRAM.

The program runs in a mount namespace of its own, in which a new authority takes the place of /etc/ssl/certs. The machine's store is not
changed. It needs Linux, unshare and openssl, and root or user namespaces.
"""

import os
import shutil
import socket
import ssl
import subprocess
import sys
import tempfile
from pathlib import Path

TIMEOUT_SECONDS = 120

KAFKA = "'connector' = 'kafka', 'topic' = 't', 'format' = 'json', 'properties.bootstrap.servers' = '{address}', 'properties.security.protocol' = 'SSL'"
REDIS = "'connector' = 'redis', 'nodes' = 'rediss://{address}', 'key' = 't:{{k}}', 'redis.type' = 'hash'"
CASSANDRA = "'connector' = 'cassandra', 'hosts' = '{address}', 'keyspace' = 'k', 'table-name' = 't', 'ssl.mode' = 'verify-full'"
POSTGRES = "'connector' = 'postgres', 'url' = 'postgres://user@{address}/db?sslmode=verify-full', 'table-name' = 't'"
HTTP = "'connector' = 'http', 'url' = 'https://{address}/', 'format' = 'json'"

# A table's options, the environment's variables, and whether the server is trusted.
CASES: list[tuple[str, list[str], bool]] = [
    *((options, [], True) for options in (KAFKA, REDIS, CASSANDRA, POSTGRES, HTTP)),
    (KAFKA + ", 'properties.ssl.ca.pem' = '${{file:other.pem}}'", [], False),
    (REDIS + ", 'ssl.ca.location' = 'other.pem'", [], False),
    (KAFKA, ["SSL_CERT_FILE=other.pem"], False),
    (REDIS, ["SSL_CERT_DIR=empty"], False),
]

# Without /usr/lib/ssl, a program that links Debian's OpenSSL has to find the authorities as the packaged one does.
MOUNTS = 'mount --bind trusted /etc/ssl/certs && { [ ! -d /usr/lib/ssl ] || mount --bind empty /usr/lib/ssl; } && exec env -i "$@"'


def make_certificates() -> ssl.SSLContext:
    """Makes trusted/ in Debian's layout and an unrelated authority, and returns the settings of a server at 127.0.0.1."""
    for name in ("trusted", "empty"):
        Path(name).mkdir()
    request = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2"
    leaf = "-addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE"
    for arguments in (
        f"{request} -subj /CN=authority -keyout authority.key -out trusted/authority.pem",
        f"{request} -subj /CN=other -keyout other.key -out other.pem",
        f"{request} -subj /CN=server -keyout server.key -out server.pem -CA trusted/authority.pem -CAkey authority.key {leaf}",
        "rehash trusted",
    ):
        subprocess.run(["openssl", *arguments.split()], check=True, capture_output=True)
    shutil.copy("trusted/authority.pem", "trusted/ca-certificates.crt")
    settings = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    settings.load_cert_chain("server.pem", "server.key")
    return settings


def accept_handshake(listener: socket.socket, settings: ssl.SSLContext, is_postgres: bool) -> bool:
    """True if the next client completes its handshake, and False if it rejects the certificate's authority."""
    while True:
        connection, _ = listener.accept()
        with connection:
            connection.settimeout(TIMEOUT_SECONDS)
            try:
                if is_postgres:
                    connection.recv(8, socket.MSG_WAITALL)
                    connection.sendall(b"S")
                settings.wrap_socket(connection, server_side=True).close()
            except ssl.SSLError as error:
                if error.reason == "TLSV1_ALERT_UNKNOWN_CA":
                    return False
            except ConnectionError:
                # A client may only test whether the port is open.
                continue
            else:
                return True


def is_trusted(program: Path, options: str, variables: list[str], settings: ssl.SSLContext) -> bool:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.settimeout(TIMEOUT_SECONDS)
        table = options.format(address=f"127.0.0.1:{listener.getsockname()[1]}")
        key = ", PRIMARY KEY (k) NOT ENFORCED" if options.startswith((REDIS, CASSANDRA)) else ""
        Path("pipeline.sql").write_text(f"CREATE TABLE t (k INT, v INT{key}) WITH ({table}); INSERT INTO t VALUES (1, 2);")
        unshare = ["unshare", "--mount", *(["--map-root-user"] if os.geteuid() else [])]
        command = [*unshare, "sh", "-c", MOUNTS, "sh", *variables, str(program), "run", "--log", "warn", "pipeline.sql"]
        with subprocess.Popen(command) as process:
            try:
                return accept_handshake(listener, settings, options == POSTGRES)
            finally:
                process.kill()


def main() -> int:
    program = Path(sys.argv[1]).resolve()
    failures = 0
    with tempfile.TemporaryDirectory() as folder:
        os.chdir(folder)
        settings = make_certificates()
        for options, variables, expected in CASES:
            if is_trusted(program, options, variables, settings) != expected:
                print(f"the server is {'not ' if expected else ''}trusted with {options} and the variables {variables}", file=sys.stderr)
                failures += 1
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main())
