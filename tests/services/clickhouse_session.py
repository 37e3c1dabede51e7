"""Runs each line of standard input as a statement in an embedded ClickHouse, and prints its result on one line.

The argument is the data directory.
"""

import sys

from chdb.session import Session

with Session(sys.argv[1]) as session:
    for statement in sys.stdin:
        result = session.query(statement, "CSV")
        print(" ".join(str(result).splitlines()), flush=True)
