"""Runs `make release` or `make soak` in parts, and resumes with those that have not passed."""

import argparse
import os
import sys
from pathlib import Path

from checkout import ROOT
from prepare import keep_program
from processes import interrupt_on_stop_signals
from release_parts import recorded_seed, release_parts
from results import Results
from runner import Runner
from soak_parts import soak_parts
from work_folder import WorkFolder


def make_parser() -> argparse.ArgumentParser:
    default_folder = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "highwater/release"
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("target", choices=["release", "soak"])
    parser.add_argument("--folder", type=Path, default=default_folder, help="the work folder (default: %(default)s)")
    parser.add_argument("--parts", metavar="A,B", help="run only these; `drill`, `bench` and `seeds` stand for all of their parts")
    parser.add_argument("--list", action="store_true", help="print the table of parts, and run none")
    parser.add_argument("--again", action="store_true", help="run the chosen parts even if they have passed")
    parser.add_argument("--previous", type=Path, help="release: the last release's program (default: it is built)")
    parser.add_argument("--seed", type=int, help="release: the seed of the drill (default: the one that the folder has recorded)")
    parser.add_argument("--minutes", type=int, default=60, help="soak: how long the server runs (default: %(default)s)")
    parser.add_argument("--seeds", type=int, help="soak: the seeds for each property (default: 200, or as many as fit in a minute)")
    return parser


def choose(names: list[str], words: str | None, prefix: str) -> list[str]:
    """The parts that a list such as `demo,drill` means. The prefix of the names may be left out."""
    chosen = []
    for word in words.split(",") if words else names:
        full = prefix + word.removeprefix(prefix)
        matches = [full] if full in names else [name for name in names if name.startswith(f"{full}-")]
        if not matches:
            raise ValueError(f"there is no part '{word}': choose from {', '.join(names)}")
        chosen += matches
    return chosen


def main() -> int:
    parser = make_parser()
    arguments = parser.parse_args()
    folder = WorkFolder(arguments.folder.expanduser().resolve())
    if folder.path.is_relative_to(ROOT):
        parser.error(f"the work folder {folder.path} is inside the checkout: set RELEASE_DIR to another one")
    if arguments.previous and not (arguments.previous.is_file() and os.access(arguments.previous, os.X_OK)):
        parser.error(f"there is no program at {arguments.previous}: set PREVIOUS to the last release's program")

    results = Results(folder.path)
    is_release = arguments.target == "release"
    if is_release:
        parts = release_parts(folder, recorded_seed(folder, arguments.seed))
    else:
        parts = soak_parts(arguments.minutes, arguments.seeds)
    runner = Runner(parts, results, folder.installed_checksum)
    try:
        names = choose([part.name for part in parts], arguments.parts, "" if is_release else "soak-")
    except ValueError as error:
        parser.error(str(error))

    code = 0
    if not arguments.list:
        interrupt_on_stop_signals()
        if arguments.previous:
            keep_program(arguments.previous, folder.previous_program)
        try:
            code = 0 if runner.run(names, again=arguments.again) else 1
        except KeyboardInterrupt:
            print("Interrupted. The same command resumes.")
            return 130
        print()

    runner.print_table()
    if is_release and (build := folder.build()):
        print(f"\nInstalled: Highwater {build['version']} of commit {build['commit'][:8]}, with SHA-256 {build['checksum']}")
    print(f"The logs are in {folder.path / 'logs'}")
    return code


if __name__ == "__main__":
    sys.exit(main())
