"""Prints the counts that the SQL sink has stored."""

import os
import sqlite3
from contextlib import closing
from pathlib import Path

DATABASE = Path(__file__).parent / (os.environ.get("PLATFORM_DATA") or "data") / "results.db"
QUERY = """
    select sum(n), severity, file from log_counts
    group by file, severity order by file, sum(n) desc
"""

if __name__ == "__main__":
    try:
        with closing(sqlite3.connect(f"{DATABASE.absolute().as_uri()}?mode=rw", uri=True)) as database:
            rows = database.execute(QUERY).fetchall()
    except sqlite3.OperationalError as error:
        raise SystemExit(f"no results yet ({error}): run `moldau up` first") from None
    print("   LINES  SEVERITY  FILE")
    for lines, severity, file in rows:
        print(f"{lines:8}  {severity:8}  {file}")
