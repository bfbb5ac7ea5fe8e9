"""A cluster with TLS on network namespaces, beside a real Kafka. All of it is inside namespaces that end with this program."""

import contextlib
import json
import os
import shutil
import signal
import ssl
import subprocess
import sys
import tempfile
import threading
import time
import urllib.request
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
BROKER = "10.77.0.254:9092"


def sh(command):
    return subprocess.run(command, shell=True, check=True, text=True, stdout=subprocess.PIPE).stdout


def wait_for(what, look, seconds=300):
    deadline = time.monotonic() + seconds
    while not (found := look()):
        assert time.monotonic() < deadline, f"no {what} after {seconds} s"
        time.sleep(0.05)
    return found


def background(work):
    thread = threading.Thread(target=work, daemon=True)
    thread.start()
    return thread


def isolate():
    """Runs this program again with a network, mounts and process ids of its own."""
    if "HIGHWATER_LAB" not in os.environ:
        sh(f"{ROOT}/tools/kafka/kafka.sh resolve")
        os.environ["HIGHWATER_LAB"] = tempfile.mkdtemp(prefix="highwater-lab-")
        unshare = "unshare --net --mount-proc --pid --kill-child".split()
        # bash is process 1 there, and collects orphans
        code = subprocess.call([*unshare, "bash", "-c", '"$@"; exit', "lab", sys.executable, "-uB", *sys.argv])
        if code:
            sys.exit(f"the logs are in {os.environ['HIGHWATER_LAB']}")
        shutil.rmtree(os.environ["HIGHWATER_LAB"])
        sys.exit()


class Node:
    """A machine with a server."""

    def __init__(self, number):
        self.name, self.ip, self.is_disturbed = f"n{number}", f"10.77.0.{number}", False
        name = self.name
        sh(f"""set -e; ip netns add {name}; ip link add {name} type veth peer name eth0 netns {name}; ip link set {name} master lan up
            ip -n {name} addr add {self.ip}/24 dev eth0; ip -n {name} link set eth0 up; ip -n {name} link set lo up
            mkdir {name}; mount -t tmpfs -o size=64m disk {name}; ./highwater server certs {name}={self.ip}""")
        self.start()

    def start(self):
        options = f"--listen {self.ip} --tls certs/{self.name} --tokens tokens --store store --shared --dir {self.name} --slots 3"
        script = f"hostname {self.name}; exec ./highwater server {options} 2>>{self.name}.log"

        def is_up():
            if not self.server or self.server.poll() is not None:
                self.server = subprocess.Popen(["ip", "netns", "exec", self.name, "unshare", "--uts", "sh", "-c", script])
            with contextlib.suppress(OSError):
                return self.ask("pipelines") is not None

        self.server = None
        wait_for(f"server on {self.name}", is_up)

    def signal(self, number, server=True):
        """Sends a signal to the processes of pipelines, and to the server unless `server` is false."""
        for process in map(int, sh(f"ip netns pids {self.name}").split()):
            if server or process != self.server.pid:
                with contextlib.suppress(ProcessLookupError):
                    os.kill(process, number)

    def kill(self):
        self.signal(signal.SIGKILL)
        self.server.wait()

    def ask(self, path, body=None, method=None):
        headers = {"Authorization": f"Bearer {Path('token').read_text().strip()}", "Content-Type": "application/json"}
        data = None if body is None else json.dumps(body).encode()
        request = urllib.request.Request(f"https://{self.ip}:7420/api/v1/{path}", data, headers, method=method)
        tls = urllib.request.HTTPSHandler(context=ssl.create_default_context(cafile="certs/ca.pem"))
        return json.load(urllib.request.build_opener(urllib.request.ProxyHandler({}), tls).open(request, timeout=120 if data else 10))


def kafka(command):
    return sh(f"{ROOT}/tools/kafka/kafka.sh {command}")


def start(program, count):
    """Starts Kafka and `count` nodes, and returns the nodes."""
    shutil.copy(program, Path(os.environ["HIGHWATER_LAB"], "highwater"))
    os.chdir(os.environ["HIGHWATER_LAB"])
    sh("""set -e; mount -t tmpfs run /run; ip link set lo up; ip link add name lan address 02:00:00:00:00:fe type bridge
        ip addr add 10.77.0.254/24 dev lan; ip link set lan up
        mkdir store; mount -t tmpfs -o size=512m disk store; ./highwater server token lab --role admin >token""")
    inner = "INTERNAL://127.0.0.1:9093"
    listeners = f"listeners=CLIENT://:9092,{inner},CONTROLLER://127.0.0.1:9094 advertised.listeners=CLIENT://{BROKER},{inner}"
    kafka(f"start --dir kafka --port 9092 --timeout 300 --props '{listeners} num.partitions=2'")
    nodes = [Node(number + 1) for number in range(count)]
    wait_until_ready(nodes)
    return nodes


def wait_until_ready(nodes):
    wait_for("ready nodes", lambda: [node["status"] for node in nodes[0].ask("nodes")] == ["ready"] * len(nodes))


def create_topic(name):
    wait_for(f"topic {name}", lambda: "partition 1, leader 1" in sh(f"kcat -L -b {BROKER} -t {name}"))


class Feed:
    """Sends 0, 1, 2 … to the topic `numbers`, 40 a second."""

    def __init__(self):
        create_topic("numbers")
        self.sent, self.is_over = 0, False
        self.thread = background(self.run)

    def run(self):
        command = f"kcat -P -b {BROKER} -t numbers -X enable.idempotence=true -p".split()
        producers = [subprocess.Popen([*command, partition], stdin=subprocess.PIPE, bufsize=0) for partition in "01"]
        while not self.is_over:
            # kcat reads its input in blocks of 1 KiB
            producers[self.sent % 2].stdin.write(json.dumps({"n": self.sent}).ljust(1023).encode() + b"\n")
            self.sent += 1
            time.sleep(0.025)
        for producer in producers:
            producer.communicate()

    def end(self):
        self.is_over = True
        self.thread.join()
        return self.sent


class Reader:
    """Collects the committed numbers of a topic."""

    def __init__(self, topic):
        create_topic(topic)
        self.numbers, self.greatest = [], -1
        command = f"kcat -C -u -q -b {BROKER} -t {topic} -o beginning -X isolation.level=read_committed".split()
        self.lines = subprocess.Popen(command, stdout=subprocess.PIPE).stdout
        background(self.run)

    def run(self):
        for line in self.lines:
            self.numbers.append(json.loads(line)["n"])
            self.greatest = max(self.greatest, self.numbers[-1])
