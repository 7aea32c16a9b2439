"""Runs platform.toml without the console, and prints the counts in the database.

All data is in --data-dir, so a second run resumes where the first one ended.
"""

from __future__ import annotations

import argparse
import sys
from pathlib import Path

from sqlalchemy import create_engine, inspect, text

sys.path.append(str(Path(__file__).absolute().parents[1]))
from launcher import moldau_up

HERE = Path(__file__).parent
QUERY = """
    select severity, count(*) as minutes, sum(n) as events, max(n) as busiest
    from log_counts group by severity order by events desc
"""


def show(url: str) -> None:
    database = create_engine(url.replace("postgresql://", "postgresql+psycopg://", 1))
    try:
        with database.connect() as connection:
            rows = connection.execute(text(QUERY)).all() if inspect(connection).has_table("log_counts") else []
    finally:
        database.dispose()
    if rows:
        print(f"\n{'severity':10}{'events':>9}{'minutes':>9}{'in the busiest':>16}")
    for severity, minutes, events, busiest in rows:
        print(f"{severity:10}{events:9}{minutes:9}{busiest:16}", flush=True)


def main(options: argparse.Namespace) -> None:
    data = Path(options.data_dir).absolute()
    url = options.database or f"sqlite:///{data / 'logs.db'}"
    settings = {
        "bootstrap": options.bootstrap,
        "broker.listener": "127.0.0.1:0",
        "broker.moldau.log.status.interval.ms": "0",
        "connect.listener": "127.0.0.1:0",
        "connectors.log-files.file": "${env:LOG_FILES}",
        "connectors.log-events-to-sql.fields.whitelist": "",
        # A reference keeps the database's password off the command line.
        "connectors.log-events-to-sql.connection.url": "${env:DATABASE_URL}",
        "connectors.log-counts-to-sql.connection.url": "${env:DATABASE_URL}",
        "streams.log-counts.listener": options.http or None,
        "streams.log-counts.state.dir": str(data / "state"),
    }
    flags = ["--without=console", "--without=registry", "--without=sql", *(["--once"] if options.once else [])]
    with moldau_up(HERE, data, *flags, settings=settings, LOG_FILES=options.files, DATABASE_URL=url) as platform:
        while platform.process.poll() is None:
            platform.wait(None if options.once else 5)
            show(url)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument(
        "files", nargs="?", default="/var/log", help="files, folders and patterns. Default: %(default)s"
    )
    parser.add_argument("-b", "--bootstrap", metavar="HOST:PORT", help="use a running Kafka cluster")
    parser.add_argument("--data-dir", default="logs-data", help="default: %(default)s")
    parser.add_argument("--database", metavar="URL", help="such as postgresql://user@host/db. Default: SQLite")
    parser.add_argument("--http", default="", help="HOST:PORT where the program answers queries")
    parser.add_argument("--once", action="store_true", help="process the existing lines, show the counts, and exit")
    main(parser.parse_args())
