"""Prints the balances that the projection has stored."""

import os
import sqlite3
from contextlib import closing
from pathlib import Path

DATABASE = Path(__file__).parent / (os.environ.get("PLATFORM_DATA") or "data") / "results.db"
QUERY = """
    select account, cents from balances order by account
"""

if __name__ == "__main__":
    try:
        with closing(sqlite3.connect(f"{DATABASE.absolute().as_uri()}?mode=rw", uri=True)) as database:
            rows = database.execute(QUERY).fetchall()
    except sqlite3.OperationalError as error:
        raise SystemExit(f"no results yet ({error}): run `moldau up` first") from None
    print("ACCOUNT         BALANCE")
    for account, cents in rows:
        print(f"{account:12}  {cents / 100:9.2f}")
