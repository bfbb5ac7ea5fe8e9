"""What all tests have: a folder, certificates, a cloud on loopback, and the program in an environment that leads nowhere else."""

import json
import re
import ssl
import subprocess
import tempfile
import time
import unittest
from collections.abc import Callable
from pathlib import Path
from typing import Any

from aws import POD_TOKEN, Aws
from tokens import Tokens
from web import serve

ROOT = Path(__file__).resolve().parents[2]
TIMEOUT_SECONDS = 150


def snippet(page: str, heading: str) -> str:
    """The first block after `heading` on a page of the manual."""
    section = re.split(rf"(?m)^#+ {re.escape(heading)}\n", (ROOT / "docs" / page).read_text())[1]
    return section.split("```")[1].partition("\n")[2]


class Rig(unittest.TestCase):
    program: Path

    def setUp(self) -> None:
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.folder = Path(folder.name).resolve()
        self.make_certificates()
        self.aws, self.tokens = Aws(), Tokens()
        self.metadata = serve(self.aws.answer_metadata)
        self.google = serve(self.tokens.answer_google)
        self.oauth = serve(self.tokens.answer_oauth, self.tls())

        # Any request for another host arrives at this proxy.
        self.strays: list[str] = []

        def note_stray(request: Any) -> tuple[int, str]:
            self.strays.append(request.headers.get("host", request.path))
            return 403, ""

        proxy = serve(note_stray)
        self.addCleanup(lambda: self.assertEqual(self.strays, []))
        self.environment = {
            "HOME": str(self.folder),
            "SSL_CERT_FILE": str(self.folder / "authority.pem"),
            "HTTP_PROXY": proxy,
            "HTTPS_PROXY": proxy,
            "NO_PROXY": "127.0.0.1,localhost",
            "AWS_EC2_METADATA_SERVICE_ENDPOINT": self.metadata,
            "AWS_METADATA_ENDPOINT": self.metadata,
            "AWS_ENDPOINT_URL_STS": serve(self.aws.answer_sts, self.tls()),
            "GCE_METADATA_HOST": self.google.removeprefix("http://"),
            "GCE_METADATA_IP": self.google.removeprefix("http://"),
            "AZURE_AUTHORITY_HOST": self.oauth,
            "IDENTITY_ENDPOINT": proxy,
        }

    def make_certificates(self) -> None:
        leaf = "-CA authority.pem -CAkey authority.key -addext basicConstraints=CA:FALSE -addext subjectAltName=IP:127.0.0.1,DNS:localhost"
        for name, more in {"authority": "", "server": leaf, "client": leaf}.items():
            request = f"req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2 -subj /CN={name}"
            arguments = f"{request} -keyout {name}.key -out {name}.pem {more}".split()
            subprocess.run(["openssl", *arguments], cwd=self.folder, check=True, capture_output=True)

    def tls(self) -> ssl.SSLContext:
        settings = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        settings.load_cert_chain(self.folder / "server.pem", self.folder / "server.key")
        return settings

    def write(self, name: str, text: str) -> str:
        path = self.folder / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
        return str(path)

    def pod_identity(self) -> dict[str, str]:
        """The variables that EKS gives a pod with an identity."""
        file = self.write("pod-token", POD_TOKEN)
        return {"AWS_CONTAINER_CREDENTIALS_FULL_URI": f"{self.metadata}/pod", "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE": file}

    def call(self, *arguments: str, **variables: str) -> subprocess.CompletedProcess[str]:
        command, environment = [str(self.program), *arguments], self.environment | variables
        return subprocess.run(
            command, cwd=self.folder, env=environment, capture_output=True, text=True, timeout=TIMEOUT_SECONDS, check=False
        )

    def start(self, *arguments: str, **variables: str) -> subprocess.Popen[bytes]:
        """Starts the program, whose log is named after its command."""
        with (self.folder / f"{arguments[0]}.log").open("w") as log:
            process = subprocess.Popen(
                [self.program, *arguments], cwd=self.folder, env=self.environment | variables, stdout=log, stderr=log
            )
        self.addCleanup(process.wait)
        self.addCleanup(process.kill)
        return process

    def log(self, command: str = "run") -> str:
        path = self.folder / f"{command}.log"
        return path.read_text() if path.exists() else ""

    def wait_until(self, condition: Callable[[], object], process: subprocess.Popen[bytes]) -> None:
        """Fails if `process` ends first."""
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while not condition():
            if process.poll() is not None or time.monotonic() > deadline:
                self.fail(f"it did not happen, and the exit code is {process.poll()}:\n{self.log()}{self.log('server')}")
            time.sleep(0.25)

    def listen(self, command: str, *arguments: str, **variables: str) -> int:
        """Starts a broker or a server, and returns its port."""
        process = self.start(command, *arguments, **variables)
        address = re.compile(r"127\.0\.0\.1:([1-9]\d*)\D")
        self.wait_until(lambda: address.search(self.log(command)), process)
        return int(address.findall(self.log(command))[0])

    def run_sql(self, text: str, **variables: str) -> tuple[int, str]:
        """The exit code of a run, and what it has printed, with single spaces."""
        done = self.call("run", self.write("pipeline.sql", text), **variables)
        return done.returncode, " ".join((done.stdout + done.stderr).split())

    def check(self, text: str, *arguments: str, **variables: str) -> list[dict[str, Any]]:
        """The findings of `check --connect` about each target. Its `failures` are added in words."""
        done = self.call("check", "--connect", "--format", "json", *arguments, self.write("pipeline.sql", text), **variables)
        self.assertTrue(done.stdout, done.stderr)
        targets: list[dict[str, Any]] = json.loads(done.stdout)["targets"]
        for target in targets:
            failed = [check for check in target["checks"] if check["outcome"] == "failed"]
            target["failures"] = "; ".join(f"{check['need']}: {check['reason']}: {check['fix']}" for check in failed)
        self.assertEqual(done.returncode != 0, any(target["failures"] for target in targets), done.stderr)
        return targets


class KafkaRig(Rig):
    """Also has a development broker, which kcat reads and writes."""

    def setUp(self) -> None:
        super().setUp()
        self.broker_port = self.listen("dev", "broker", "--listen", "127.0.0.1:0")
        self.broker = f"127.0.0.1:{self.broker_port}"

    def kcat(self, *arguments: str, records: bytes = b"") -> bytes:
        command = ["kcat", "-b", self.broker, "-q", *arguments]
        return subprocess.run(command, input=records, capture_output=True, check=True, timeout=TIMEOUT_SECONDS).stdout

    def topics(self) -> list[str]:
        return sorted(topic["topic"] for topic in json.loads(self.kcat("-L", "-J"))["topics"])

    def produce(self, topic: str, *values: bytes) -> None:
        self.kcat("-P", "-t", topic, "-D", "|end|", records=b"".join(value + b"|end|" for value in values))

    def consume(self, topic: str) -> list[bytes]:
        return self.kcat("-C", "-e", "-t", topic, "-D", "|end|").split(b"|end|")[:-1] if topic in self.topics() else []
