"""The state that the functions, sources and sinks of a release have stored is restored."""

import json
import subprocess
from collections import Counter
from pathlib import Path

import pytest
from conftest import Project

RELEASES = Path(__file__).parents[2] / "tests/released"


def released_files(pattern):
    paths = sorted(RELEASES.glob(f"*/{pattern}"))
    assert paths, f"no release has {pattern}"
    return [pytest.param(path, id=str(path.relative_to(RELEASES))) for path in paths]


def count_rows(records):
    """The rows that remain of appended rows or of changes, each with its number of copies."""
    rows = Counter()
    for record in records:
        changes = [(record["before"], -1), (record["after"], 1)] if "op" in record else [(record, 1)]
        for row, weight in changes:
            if row:
                rows[json.dumps(row)] += weight
    return {row: copies for row, copies in rows.items() if copies}


@pytest.mark.parametrize("archive", released_files("python/state*.tar.gz"))
def test_state_timers_and_kept_results_are_restored(project, archive):
    subprocess.run(["tar", "-xzf", archive, "-C", project.folder], check=True)
    done = project.run("run", "p.sql", "--no-progress", "--no-restart", "--workers", "1")
    assert done.returncode == 0, done.stderr
    assert any(change["before"] and change["before"]["text"].endswith("old") for change in project.written("out/labels"))
    for table in ("burst_totals", "square_totals", "labels"):
        wanted = count_rows(project.written(f"whole/{table}"))
        assert wanted and count_rows(project.written(f"out/{table}")) == wanted, table


@pytest.mark.parametrize("archive", released_files("python/tables.tar.gz"))
def test_a_source_resumes_at_its_positions_and_a_sink_gets_the_same_batches_again(project: Project, archive: Path) -> None:
    subprocess.run(["tar", "-xzf", archive, "-C", project.folder], check=True)
    written = project.folder / "batches.jsonl"
    earlier = written.read_text().splitlines()
    done = project.run("run", "p.sql", "--no-progress", "--no-restart", "--workers", "2")
    assert done.returncode == 0, done.stderr
    lines = written.read_text().splitlines()
    assert set(earlier) & set(lines[len(earlier) :]), "no batch was repeated"
    numbers = [row["id"] for line in set(lines) for row in json.loads(line)["rows"].values()]
    assert sorted(numbers) == list(range(1, 61))
