"""Prints the latest results that the SQL sink has stored."""

import os
import sqlite3
from contextlib import closing
from pathlib import Path

DATABASE = Path(__file__).parent / (os.environ.get("PLATFORM_DATA") or "data") / "results.db"
QUERY = """
    select time(window_start / 1000, 'unixepoch', 'localtime'), product, orders, cents from sales
    order by window_start desc, product limit 15
"""

if __name__ == "__main__":
    try:
        with closing(sqlite3.connect(f"{DATABASE.absolute().as_uri()}?mode=rw", uri=True)) as database:
            rows = database.execute(QUERY).fetchall()
    except sqlite3.OperationalError as error:
        raise SystemExit(f"no results yet ({error}): run `moldau up` first") from None
    print("WINDOW    PRODUCT   ORDERS   REVENUE")
    for window, product, orders, cents in rows:
        print(f"{window}  {product:8}  {orders:6}  {cents / 100:8.2f}")
