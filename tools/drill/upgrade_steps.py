"""The steps of a rolling upgrade as docs/operations/upgrading.md gives them, and what users do during and after one."""

import logging
import re
from itertools import product
from pathlib import Path

import dashboard
from deployment_events import MISTAKES, deploy
from on_call import OnCall
from outputs import Output
from pipelines import EDITS, PIPELINES, Pipeline
from rig import Rig
from servers import Server
from shop import UNPAID_CUSTOMER
from system import DrillError, run
from upgrade_load import WITH_STANDBY, Load

SAVEPOINT = "before-upgrade"
# Both clients must be able to run these against both kinds of node.
COMMANDS = (
    ["status"],
    ["status", "totals"],
    ["status", "windows", "--why"],
    ["logs", "copy"],
    ["server", "node", "ls"],
    ["server", "audit"],
    ["show", "rows", dashboard.PIPELINE, "SELECT count(*) FROM customers"],
    ["submit", "windows.sql", "--dry-run"],
)
PROJECT = 'name = "shop"\n[pipelines.applied]\nfile = "applied.sql"\n[environments.drill]\n'
UPSTREAM_VIEW = f"{dashboard.PIPELINE}.customers"
log = logging.getLogger("upgrade")


def find_edit(name: str) -> Pipeline:
    return next(edit for edit in EDITS if edit.recompute.__name__ == name)


class Upgrade:
    """Each public method is an event of the drill."""

    def __init__(self, rig: Rig, load: Load, program: Path) -> None:
        self.rig = rig
        self.load = load
        self.previous = rig.servers[0].program
        self.program = program
        self.stopped = load.prepare_totals("stopped")
        self.applied = load.prepare_totals("applied")
        self.reader = load.prepare_totals("reader", f"SELECT * FROM {UPSTREAM_VIEW}")
        # What an operator would want to know, although it is no fault.
        self.notes: list[str] = []

    def prepare(self, rig: Rig, on_call: OnCall) -> None:
        self._expect_output(self.stopped)
        files = self.load.submit()
        on_call.watch(self.load.mirror.is_copied)
        self.load.start_traffic()
        on_call.wait_for_output()
        self._wait_for_placement(on_call)

        for file in files:
            run(self.program, "check", file, cwd=rig.folder, env=rig.servers[0].env)
            rig.command("state", "save", file.stem, SAVEPOINT)
        on_call.wait_for_output()
        rig.command("stop", "stopped")
        del rig.outputs["stopped"]

    def upgrade_first_node(self, _: Rig, on_call: OnCall) -> None:
        self._replace_program(self._find_old_server(is_leader=False), self.previous, on_call)

    def use_with_old_leader(self, _: Rig, on_call: OnCall) -> None:
        old, new = self._use_mixed_cluster(on_call)
        self._submit(self.program, old, find_edit("totals_with_swapped_aggregates"))
        self._try_features(old, on_call)
        self._try_features(new, on_call)

    def upgrade_leader(self, _: Rig, on_call: OnCall) -> None:
        self._replace_program(self._find_old_server(is_leader=True), self.program, on_call)

    def use_with_one_old_node(self, _: Rig, on_call: OnCall) -> None:
        _old, new = self._use_mixed_cluster(on_call)
        self._submit(self.previous, new, find_edit("carts_with_a_filter"))

    def upgrade_last_node(self, rig: Rig, on_call: OnCall) -> None:
        [last] = (server for server in rig.servers if server.program == self.previous)
        self._replace_program(last, self.program, on_call)
        self._wait_for_placement(on_call)

    def use_upgraded_cluster(self, rig: Rig, on_call: OnCall) -> None:
        if (status := rig.statuses()["stopped"]["status"]) != "stopped":
            on_call.record(f"found the stopped pipeline {status}")
        rig.command("start", "stopped")
        self._expect_output(self.stopped)
        self._apply_project(rig.servers[0])
        self._submit_reader(rig.servers[0])
        on_call.wait_for_output()

    def roll_back(self, rig: Rig, on_call: OnCall) -> None:
        """Returns to versions and a savepoint of the previous release."""
        shop = self.load.shop
        deploy(rig, shop, MISTAKES["lost-filter"])
        unpaid = f"SELECT 1 FROM totals WHERE customer = {UNPAID_CUSTOMER}"
        if not on_call.watch(lambda: shop.database.execute(unpaid).rowcount):
            raise DrillError("the edit of the shop has had no effect")
        rig.command("rollback", shop.name, "--wait")

        rig.command("rollback", "carts", "--to", 1, "--wait")
        rig.outputs["carts"].pipeline = next(pipeline for pipeline in PIPELINES if pipeline.name == "carts")
        # The sink has a key, so the rows that it gets again leave the same result.
        rig.command("stop", "stopped")
        rig.command("start", "stopped", "--from-savepoint", SAVEPOINT)

    def compare_targets(self, rig: Rig, on_call: OnCall) -> None:
        self.load.compare(on_call)
        for name, status in rig.statuses().items():
            if status["status"] != "running":
                on_call.record(f"found {name} {status['status']} in the end")

    def _command(self, client: Path, server: Server, *arguments: object) -> str:
        answer = run(client, *arguments, "--server", server.url, cwd=self.rig.folder, env=server.env)
        log.info("%s %s on node %s:\n%s", client, " ".join(map(str, arguments)), server.name, answer)
        return answer

    def _find_old_server(self, *, is_leader: bool) -> Server:
        names = {node["name"] for node in self.rig.get("nodes") if node["leads"] == is_leader}
        old = [server for server in self.rig.servers if server.program == self.previous]
        if wanted := [server for server in old if server.name in names]:
            return wanted[0]
        # On a busy machine, the lead can move by itself.
        self.notes.append("An upgraded node already leads, so the upgrade of a leader is not tried.")
        return old[0]

    def _replace_program(self, server: Server, client: Path, on_call: OnCall) -> None:
        before = self.rig.statuses()
        self._command(client, server, "server", "node", "drain", server.name)
        server.terminate()
        server.program = self.program
        server.start()
        if not on_call.watch(server.is_ready):
            on_call.record(f"continued the upgrade, although server {server.name} was not ready")

        for name, status in before.items():
            details = self.rig.get(f"pipelines/{name}")
            log.info("%s after node %s: %s", name, server.name, details)
            if any(attempt["attempt"] > status["attempt"] and not attempt["took_over"] for attempt in details["attempts"]):
                reason = details.get("restart_reason", "no reason is given")
                self.notes.append(f"{name} left node {server.name} by a restart instead of a handover: {reason}")

    def _wait_for_placement(self, on_call: OnCall) -> None:
        def is_placed() -> bool:
            statuses = self.rig.statuses()
            standby = statuses.get(WITH_STANDBY, {}).get("follower", {})
            return standby.get("phase") == "ready" and len(set(statuses["totals"]["nodes"])) == len(self.rig.servers)

        if not on_call.watch(is_placed):
            on_call.record(f"gave up waiting until totals runs on all nodes, and {WITH_STANDBY} has a standby")

    def _use_mixed_cluster(self, on_call: OnCall) -> tuple[Server, Server]:
        """Runs the everyday commands, and returns an old and a new server."""
        old, new = (next(server for server in self.rig.servers if server.program == one) for one in (self.previous, self.program))
        for number, (client, server) in enumerate(product((self.previous, self.program), (old, new))):
            for arguments in (*COMMANDS, ["state", "save", "totals", f"mixed-{self.rig.feed.last_id}-{number}"]):
                try:
                    self._command(client, server, *arguments)
                except DrillError as error:
                    on_call.record(f"did without a command: {error}")
        return old, new

    def _submit(self, client: Path, server: Server, pipeline: Pipeline) -> None:
        self._command(client, server, "submit", self.rig.write_definition(pipeline), "--wait")
        self.rig.outputs[pipeline.name].pipeline = pipeline

    def _expect_output(self, output: Output) -> None:
        output.reset_pause()
        self.rig.outputs[output.pipeline.name] = output

    def _apply_project(self, server: Server) -> None:
        self.rig.write_definition(self.applied.pipeline)
        (self.rig.folder / "highwater.toml").write_text(PROJECT)
        self._command(self.program, server, "apply")
        self._expect_output(self.applied)

    def _submit_reader(self, server: Server) -> None:
        self._command(self.program, server, "submit", self.rig.write_definition(self.reader.pipeline), "--wait")
        self._expect_output(self.reader)

    def _try_features(self, server: Server, on_call: OnCall) -> None:
        """Each feature must work, or be refused with its name or because of the node's release."""
        node = f"the {'old' if server.program == self.previous else 'new'} node {server.name}"
        for feature, use in (("`apply`", self._apply_project), (f"A reader of {UPSTREAM_VIEW}", self._submit_reader)):
            try:
                use(server)
                self.notes.append(f"{feature} worked on {node}.")
            except DrillError as error:
                refusal = str(error).partition("\n")[2].strip()
                self.notes.append(f"{feature} was refused by {node}: {refusal}")
                if not re.search(rf"release|older than this program|{dashboard.PIPELINE}", refusal):
                    on_call.record(f"could not explain a refusal: {error}")
