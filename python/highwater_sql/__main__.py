"""`python -m highwater_sql` is the program `highwater`, with this interpreter for functions."""

import os
import sys

from highwater_sql import program

if __name__ == "__main__":
    os.environ.setdefault("HIGHWATER_PYTHON", sys.executable)
    os.execv(program(), ["highwater", *sys.argv[1:]])
