"""Projects of several files: how they are imported, what `submit` sends, and what a version keeps."""

import json
import os
import shutil
import subprocess
import sys
import urllib.error
import urllib.request
from pathlib import Path

import highwater_sql as hw
import pytest

FUNCTION = "CREATE FUNCTION {}(n BIGINT) RETURNS STRING LANGUAGE python AS '{}';"
# No query calls the function, so a server starts no Python for it.
IDLE = "CREATE TABLE g (n BIGINT) WITH ('connector' = 'datagen', 'number-of-rows' = '1'); SELECT n FROM g;" + FUNCTION.format("f", "f.py")


def write(folder, files):
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)


def serve(project, monkeypatch):
    monkeypatch.chdir(project.folder)
    monkeypatch.setenv("HIGHWATER_SERVER", f"http://127.0.0.1:{project.serve('server', '--dir', 'node', '--python', sys.executable)}")
    return hw.Client()


def request(method, path, body=None, field="detail"):
    kind = "application/octet-stream" if isinstance(body, bytes) else "application/json"
    data = json.dumps(body).encode() if isinstance(body, dict) else body
    sent = urllib.request.Request(f"{os.environ['HIGHWATER_SERVER']}/api/v1/{path}", data, {"Content-Type": kind}, method=method)
    try:
        with urllib.request.urlopen(sent) as response:
            return response.read().decode()
    except urllib.error.HTTPError as refusal:
        return f"{refusal.code} {json.load(refusal)[field]}"


def test_modules_have_their_names_and_pickles_of_numbered_modules_load(project):
    code = """
import pickle
class Model: pass
def f(n):
    assert type(pickle.loads(pickle.dumps(Model()))) is Model
    assert type(pickle.loads(b'chighwater_function_1\\nModel\\n)\\x81.')) is Model
    return f'{__name__} {__file__}'
"""
    names = {
        "top.py": "top",
        "a/rules.py": "a.rules",
        "b/rules.py": "b.rules",
        "src/shop/fees.py": "shop.fees",
        "src/shop/__init__.py": "shop",
        # these two must not hide the modules of their names
        "colorsys.py": "highwater_code_colorsys_py",
        "cloudpickle.py": "highwater_code_cloudpickle_py",
    }
    imports = {
        "top.py": "from colorsys import rgb_to_hsv\nfrom pluggy import OURS",
        "a/rules.py": "import beside, top",
        "src/shop/fees.py": "from . import rates",
        "cloudpickle.py": "from cloudpickle import dumps",
    }
    write(project.folder, {"pluggy.py": "OURS = 1", "a/beside.py": "", "src/shop/rates.py": ""})
    write(project.folder, {file: imports.get(file, "") + code for file in names})
    declarations = "".join(FUNCTION.format(f"f{index}", f"{file}:f") for index, file in enumerate(names))
    calls = ", ".join(f"f{index}(n) AS c{index}" for index in range(len(names)))
    [row] = project.rows(project.table("n BIGINT", [{"n": 1}]) + declarations, f"SELECT {calls} FROM t")
    assert row == [f"{name} {project.folder / file}" for file, name in names.items()]


def test_a_script_takes_precedence_over_an_installed_package(project):
    code = "def f(n):\n    import geohash\n    return geohash.ORIGIN + ' ' + __file__"
    write(project.folder, {"installed/geohash.py": "ORIGIN = 'package'", "geohash.py": "ORIGIN = 'script'", "f.py": code})
    declarations = project.table("n BIGINT", [{"n": 1}]) + FUNCTION.format("f", "f.py")
    path = os.pathsep.join([str(project.folder / "installed"), os.environ["PYTHONPATH"]])
    done = project.query(declarations, "SELECT f(n) AS x FROM t", PYTHONPATH=path)
    assert project.written() == [{"x": f"script {project.folder / 'f.py'}"}], done.stderr


def test_a_submitted_function_finds_the_copy_of_a_data_file(project, monkeypatch):
    serve(project, monkeypatch)
    code = "from pathlib import Path\nraise ValueError((Path(__file__).parent / 'blocked.txt').resolve())"
    write(project.folder, {"p.sql": IDLE + "SELECT f(n) FROM g;", "f.py": code, "blocked.txt": ""})
    said = project.run("submit", "p.sql").stderr
    assert "node/projects/" in said, said


def test_a_server_keeps_free_form_arguments_out_of_errors_and_logs(project, monkeypatch):
    client = serve(project, monkeypatch)
    code = "import logging\ndef rows(login: dict, table):\n    logging.warning('logs %s', login)\n    raise ValueError(table, login['key'])"
    options = """'connector' = 'python', 'source' = 'f.py:rows', 'arg.login' = '{"key": "hunter"}', 'arg.table' = 'orders'"""
    write(project.folder, {"f.py": code, "p.sql": f"CREATE TABLE t (n INT) WITH ({options}); SELECT n FROM t;"})
    client.submit("p.sql")
    error = project.wait_for(lambda: client.describe("p").get("error"))
    assert "('orders', '******')" in error["detail"]
    logs = request("GET", "pipelines/p/logs")
    assert "logs {'key': '******'}" in logs and "hunter" not in logs
    project.write("p.sql", f"CREATE TABLE t (n INT) WITH ({options}, 'memory' = 'much'); SELECT n FROM t;")
    refusal = request("PUT", "pipelines/p", {"definition": Path("p.sql").read_text()}, "place")
    assert "'arg.table' = 'orders'" in refusal and "hunter" not in refusal


def test_a_version_keeps_its_model_and_only_working_code_replaces_it(project, monkeypatch):
    client = serve(project, monkeypatch)
    files = {
        "jobs/p.sql": project.table("n BIGINT", [], ", 'scan.follow' = 'true'")
        + FUNCTION.format("f", "../shop/score.py")
        + "CREATE MATERIALIZED VIEW v AS SELECT n, max(f(n)) AS model FROM t GROUP BY n;",
        "shop/__init__.py": "",
        "shop/score.py": "def f(n):\n    from .model import NAME\n    return NAME",
        "shop/model.py": "from pathlib import Path\nNAME = (Path(__file__).parent / 'model.txt').read_text().strip()",
        # two chunks
        "shop/model.txt": " " * (4 << 20) + "first",
    }

    def model_of(n):
        with open("t.jsonl", "a") as rows:
            print(json.dumps({"n": n}), file=rows)
        return project.wait_for(lambda: client.query("p", f"SELECT model FROM v WHERE n = {n}").to_pylist())[0]["model"]

    write(project.folder, files)
    client.submit("jobs/p.sql", wait=True)
    assert model_of(1) == "first"
    [copy] = Path("node/projects").glob(f"*/files/*/{project.folder.name}/shop/model.txt")
    project.write("shop/model.txt", "second")
    # A follower would score rows again that the running version has written.
    assert "Python project changes" in client.submit("jobs/p.sql", wait=True)["restart_reason"]

    project.write("shop/model.py", "NAME = = 1")
    with pytest.raises(hw.InvalidError, match=r"SyntaxError.*model\.py"):
        client.submit("jobs/p.sql")
    write(project.folder, {"jobs/needs.txt": "pyarrow<1  # old\npytest\n-r more.txt\nother; os_name == 'nt'"})
    # PowerShell writes the output of `pip freeze` in this way.
    (project.folder / "jobs/more.txt").write_text("absent>2\r\n", "utf-16")
    with pytest.raises(hw.InvalidError, match=r"pyarrow<1 is required, but \S+ is installed; absent>2 is not installed\n"):
        client.submit("jobs/p.sql", settings={"python.requirements": "needs.txt"})
    assert (client.describe("p")["attempt"], model_of(2)) == (2, "second")
    assert request("GET", "pipelines/p/file?path=shop/model.py") == files["shop/model.py"]
    assert "not shown" in request("GET", "pipelines/p/file?path=shop/model.txt&version=1")

    shutil.rmtree("shop")
    copy.unlink()
    copy.write_text("damaged")
    assert client.rollback("p", wait=True)["version"] == 1
    assert model_of(3) == "first"


def test_diff_does_not_call_a_new_model_the_same_without_a_row_to_compare(project, monkeypatch):
    client = serve(project, monkeypatch)
    query = project.table("n BIGINT", []) + FUNCTION.format("f", "f.py") + "SELECT f(n) FROM t;"
    write(project.folder, {"job/p.sql": query, "job/f.py": "def f(n): return str(n)", "job/model.txt": "first"})
    client.submit("job/p.sql", wait=True)
    assert project.run("show", "diff", "p", "job/p.sql").returncode == 0
    project.write("job/model.txt", "second")
    assert project.run("show", "diff", "p", "job/p.sql").returncode == 1


def test_a_rollback_skips_a_version_that_was_rolled_back(project, monkeypatch):
    client = serve(project, monkeypatch)
    for model in ["good", "bad", "worse"]:
        write(project.folder, {"p.sql": IDLE, "f.py": "", "model.txt": model})
        client.submit("p.sql", wait=True)
        assert model == "good" or client.rollback("p", wait=True)["version"] == 1


def test_files_that_are_not_sent_are_found_on_the_node_unless_the_project_is_listed(project, monkeypatch, capsys):
    client = serve(project, monkeypatch)
    code = """
from pathlib import Path
here = Path(__file__).resolve().parent
files = [here / '.env', here / 'data/big.bin', here.parent / 'above.txt', max(here.glob('data/model-*'))]
raise ValueError([file.read_text() for file in files if file.exists()])
"""
    write(project.folder, {"job/.env": "hidden", "job/data/big.bin": "ignored", "above.txt": "above", "job/data/model-9": "sent"})
    write(project.folder, {"job/data/model-99": "successor", "job/.gitignore": "*.bin\n*-99", "job/f.py": code})
    project.write("job/p.sql", IDLE + "SELECT f(n) FROM g;")
    with pytest.raises(hw.InvalidError, match=r"\['hidden', 'ignored', 'above', 'sent'\]"):
        client.submit("job/p.sql")
    with pytest.raises(hw.InvalidError, match=r"\['sent'\]"):
        client.submit("job/p.sql", settings={"python.files": "."})
    project.write("job/p.sql", IDLE)
    client.submit("job/p.sql", dry_run=True)
    assert "f.py names 'big.bin', which is not sent" in capsys.readouterr().err


def test_submit_sends_the_project_and_nothing_else(project, monkeypatch, capsys):
    client = serve(project, monkeypatch)
    wanted = ["f.py", "model.bin", "pkg/__init__.py", "pkg/secrets.py", "pkg/words.csv"]
    never = [".env", "env/pyvenv.cfg", f"old/p/log/{1:020}.json", "login.txt", "admin.token"]
    unless_named = ["ignored.bin", "in/a.csv", "out/part-0", "secrets.yaml", "run.log"]
    other = """CREATE TABLE a WITH ('connector' = 'file', 'path' = 'in/*.csv'); CREATE TABLE b WITH ('path' = 'out/');
        CREATE TABLE c WITH ('connector' = 'postgres', 'password' = '${file:login.txt}');"""
    write(project.folder, dict.fromkeys(wanted + never + unless_named, ""))
    write(project.folder, {"p.sql": IDLE, "other.sql": other, ".gitignore": "ignored.*", "account.json": '["-----BEGIN PRIVATE KEY-----"]'})
    Path("link").symlink_to(".env")

    def sent(*listed):
        return client.submit("p.sql", dry_run=True, settings={"python.files": ", ".join(listed)})["project_files"]

    assert sent() == sent("**") == wanted
    assert sent("pkg/*.csv", *unless_named) == sorted(["f.py", "pkg/words.csv", *unless_named])
    for name in [*never, "account.json", "link", "node/lock", "ignored.*"]:
        with pytest.raises(hw.InvalidError, match="cannot be sent"):
            sent(name)
    with pytest.raises(hw.InvalidError, match="no file that matches 'modle.bin'"):
        sent("modle.bin")
    project.write("f.py", "open('model.bin')")
    printed = project.run("submit", "p.sql", "--dry-run").stderr
    for part in ["5 files", "f.py (new)", "not sent (in .gitignore): ignored.bin", "names 'model.bin' by a relative path"]:
        assert part in printed, printed

    os.truncate("model.bin", (1 << 30) + 1)
    assert sent() == [name for name in wanted if name.endswith(".py")]
    assert "only code is sent" in capsys.readouterr().err
    with pytest.raises(hw.InvalidError, match="more than a project may have"):
        sent("model.bin")

    for path in ["../x", "a//x", ""]:
        assert "not a path within" in request("POST", "projects", {"files": {path: {"bytes": 0, "chunks": []}}})
    assert "does not have its checksum" in request("PUT", f"chunks/{'0' * 64}", b"x")
    announced = json.loads(request("POST", "projects", {"files": {"x": {"bytes": 1, "chunks": ["0" * 64]}}}))
    assert "does not have" in request("PUT", "pipelines/p", {"definition": IDLE, "project": announced["project"]})


@pytest.mark.skipif(not shutil.which("git"), reason="needs Git")
def test_the_same_files_are_ignored_as_by_git(project, monkeypatch):
    client = serve(project, monkeypatch)
    names = ["a.bin", "keep.bin", "top", "build", "#x", "n1", "nx", "z.tmp", "{a,b}", "a", "{{c}}"]
    write(project.folder, {f"job/{folder}{name}": "" for folder in ["", "d/", "d/e/", "g/build/", "h/", "h/i/"] for name in names})
    rules = {
        ".gitignore": "*.bin\njob/**/e/nx",
        "job/.gitignore": "# c\n!keep.bin\n/top\nbuild/\n\\#x\nn[^x] \nh/**\n!h/top\n{a,b}\n{{c}}\n!{a.bin,top}",
    }
    write(project.folder, {"job/p.sql": IDLE, "job/f.py": "", "job/d/.gitignore": "**.tmp\r\n!/a.bin", **rules})
    clean = {"PATH": os.environ["PATH"]}
    subprocess.run(["git", "init", "-q"], env=clean, check=True)
    listed = subprocess.check_output(["git", "-C", "job", "ls-files", "--others", "--exclude-standard"], env=clean, text=True).split()
    assert client.submit("job/p.sql", dry_run=True)["project_files"] == [name for name in listed if not name.endswith(("ignore", ".sql"))]


def test_contents_are_deleted_once_no_version_or_upload_needs_them(project, monkeypatch):
    client = serve(project, monkeypatch)
    store = Path("node/store/_cluster")

    def submit(model, **options):
        write(project.folder, {"p.sql": IDLE, "f.py": "", "model.txt": f"model {model}"})
        client.submit("p.sql", **options)

    def stored():
        try:
            return {text[6:] for file in store.glob("files/*") if (text := file.read_text()).startswith("model ")}
        except FileNotFoundError:
            return None

    submit("earlier")
    submit("current")
    submit("removed", name="q")
    client.remove("q")
    submit("tried", dry_run=True)
    submit("tried again", dry_run=True)
    for file in [*store.glob("files/*"), *store.glob("uploads/*"), *Path("node/projects").glob("*/last-use")]:
        os.utime(file, (0, 0))
    submit("tried again", dry_run=True)
    project.jobs[0].terminate()
    project.jobs[0].wait()
    serve(project, monkeypatch)
    project.wait_for(lambda: stored() == {"earlier", "current", "tried again"})
    copies = {file.read_text() for file in Path("node/projects").glob("*/files/model.txt")}
    assert "model tried again" in copies and "model tried" not in copies
