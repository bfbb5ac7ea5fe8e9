"""Follows the guides: saves their files, and runs their `console wheel` blocks. Runs the example that needs a topic."""

import os
import re
import shlex
import shutil
import subprocess
import sys
from pathlib import Path

import highwater_sql as hw
import pytest

ROOT = Path(__file__).parents[2]
BROKER = "127.0.0.1:9092"
BLOCK = re.compile(r"^```(\w+) (\S+)\n(.*?)^```", re.DOTALL | re.MULTILINE)


@pytest.mark.parametrize("guide", ["python.md", "python-functions.md"])
def test_the_guide_holds(project, guide):
    follow_guide(project, (ROOT / "docs/guides" / guide).read_text())


def follow_guide(project, guide):
    ports = {"broker": project.free_port(), "server": project.free_port()}
    environment = os.environ | {
        "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
        "HIGHWATER_LOG": "error",
        "HIGHWATER_SERVER": f"http://127.0.0.1:{ports['server']}",
    }
    if "import pandas" in guide:
        # The first folder on the path is the one with which `project` hides pandas.
        environment["PYTHONPATH"] = environment["PYTHONPATH"].partition(os.pathsep)[2]
    page = guide.replace(BROKER, f"127.0.0.1:{ports['broker']}")
    commands = 0
    for language, name, text in BLOCK.findall(page):
        if language != "console":
            (project.folder / name).write_text(text)
            continue
        for command, expected in re.findall(r"^\$ (.*)\n((?:[^$].*\n)*)", text, re.MULTILINE):
            if command.endswith("&"):
                line = command.partition(" > ")[0].replace("$(which python)", sys.executable)
                service, *arguments = shlex.split(line.removeprefix("highwater ").removeprefix("dev "))
                project.serve(service, *arguments, port=ports[service])
                continue
            printed = subprocess.run(
                f"{command} 2>&1", check=False, shell=True, cwd=project.folder, env=environment, capture_output=True, text=True, timeout=300
            ).stdout
            pattern = ".*".join(map(re.escape, expected.split("…")))
            assert re.fullmatch(pattern, re.sub(r" +\n", "\n", printed), re.DOTALL), f"{command} printed\n{printed}"
            commands += 1
    assert commands >= 3


@pytest.mark.parametrize("rate", [4, 100])
def test_the_recipe_that_calls_a_model_holds(project, rate):
    """At the higher rate the model refuses calls, which are repeated."""
    port = project.free_port()
    examples = shutil.copytree(ROOT / "examples/python", project.folder / "examples/python")
    shutil.copy(ROOT / "examples/tickets.csv", examples.parent)
    for name in ["classify.py", "classify.sql", "mock_model.py"]:
        text = (examples / name).read_text()
        (examples / name).write_text(text.replace("8000", str(port)).replace("'rate' = '4'", f"'rate' = '{rate}'"))
    # Calls are also repeated until the model has started.
    project.jobs.append(subprocess.Popen([sys.executable, examples / "mock_model.py"]))

    recipe = (ROOT / "docs/recipes/calling-a-model.md").read_text()
    command, expected = re.search(r"^```console wheel\n\$ highwater (.*?)\n(.*?)^```", recipe, re.DOTALL | re.MULTILINE).groups()
    done = project.run(*command.split())
    assert done.returncode == 0, done.stderr
    row = re.compile(r"(\d+) \| (\w+)")
    assert sorted(row.findall(done.stdout)) == row.findall(expected) != []


def test_a_real_model_sorts_the_texts_of_a_topic(project):
    import huggingface_hub

    try:
        huggingface_hub.hf_hub_download("Xenova/all-MiniLM-L6-v2", "onnx/model.onnx")
    except huggingface_hub.errors.LocalEntryNotFoundError:
        pytest.skip("the model cannot be downloaded")
    broker = f"127.0.0.1:{project.serve('broker')}"
    shutil.copy(ROOT / "examples/python/topics.py", project.folder)
    definition = (ROOT / "examples/python/topics.sql").read_text().replace(BROKER, broker)
    project.write("topics.sql", definition)
    table = re.search(r"CREATE TABLE.*?;", definition, re.DOTALL)[0]
    sender = f"{table} CREATE TABLE texts (text STRING) WITH ('connector' = 'memory'); INSERT INTO messages SELECT * FROM texts;"
    with hw.start(sender, write=["messages"]) as pipeline:
        texts = ["I was charged twice", "Where is my package?", "I cannot sign in", "Please give me my money back"]
        pipeline.feed("texts", {"text": texts})
    with hw.start(project.folder / "topics.sql") as pipeline:
        project.wait_for(lambda: pipeline.query("SELECT sum(messages) AS n FROM subjects") == [{"n": len(texts)}])
        counts = {row["subject"]: row["messages"] for row in pipeline.query("SELECT * FROM subjects")}
    assert counts == {"billing": 2, "delivery": 1, "account": 1}
