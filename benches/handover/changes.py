"""The events during which the output is watched. Each returns once the pipeline's next attempt has committed a checkpoint."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass

from cluster import PIPELINE, Cluster, start
from jobs import NEW_VIEW, Job


@dataclass
class Deployment:
    cluster: Cluster
    job: Job
    keys: int
    memory: str
    kills_node: bool
    version: int = 1
    added: str = ""

    def submit(self, *flags: str) -> None:
        definition = self.job.definition(self.keys, self.cluster.broker, self.version) + self.added
        self.cluster.submit(definition, f"--set=memory_limit={self.memory}", *flags)

    def wait_for_view(self, view: str) -> None:
        self.cluster.wait_until(f"view {view} has all keys", lambda: self.cluster.query(f"SELECT n FROM {view}") == [(self.keys,)])

    @contextmanager
    def replacing_attempt(self) -> Iterator[None]:
        before = self.cluster.pipeline()["attempt"]

        def has_committed() -> bool:
            live = self.cluster.any_server().get(f"pipelines/{PIPELINE}/live")
            return bool(live["checkpoints"] and live["attempt"] > before)

        yield
        self.cluster.wait_until("the next attempt has a checkpoint", has_committed)

    def new_version(self) -> None:
        self.version += 1
        self.submit()

    def new_view(self) -> None:
        self.added = NEW_VIEW
        self.submit()
        self.wait_for_view("digest")

    def rescale(self) -> None:
        self.submit("--workers=2")

    def drain(self) -> None:
        host = self.cluster.host()
        with self.replacing_attempt():
            host.command("server", "node", "drain", host.name)
        # A drained node takes no pipelines until it is started again.
        host.terminate()
        start(host)

    def kill(self) -> None:
        host = self.cluster.host()
        with self.replacing_attempt():
            if self.kills_node:
                host.kill()
            else:
                for process in host.processes()[1:]:
                    process.kill()
        if self.kills_node:
            start(host)

    def add_standby(self) -> None:
        self.submit("--standby")
        self.cluster.wait_until("the standby has caught up", lambda: self.cluster.pipeline().get("follower", {}).get("phase") == "ready")


@dataclass(frozen=True)
class Event:
    name: str
    happen: Callable[[Deployment], None]
    prepare: Callable[[Deployment], None] = lambda _: None


EVENTS = [
    Event("nothing", lambda _: None),
    Event("new-version", Deployment.new_version),
    Event("new-view", Deployment.new_view),
    Event("rescale", Deployment.rescale),
    Event("drain", Deployment.drain),
    Event("kill", Deployment.kill),
    Event("kill-standby", Deployment.kill, prepare=Deployment.add_standby),
]
