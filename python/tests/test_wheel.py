import subprocess
import sys
from importlib import resources

import highwater_sql


def test_the_module_runs_its_program():
    printed = subprocess.run([sys.executable, "-m", "highwater_sql", "--version"], capture_output=True, text=True, check=True).stdout
    assert printed.startswith(f"highwater {highwater_sql.__version__}")
    assert highwater_sql.program().is_relative_to(sys.prefix)
    assert resources.files(highwater_sql).joinpath("py.typed").is_file()
