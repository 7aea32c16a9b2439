"""Loads this machine's log files through a topic into a database: every event, and counts per minute and severity.

It runs two connectors and a stream program as a user would, and without -b also a broker. All data is in --data-dir, so
a second run resumes where the first one ended.
"""

from __future__ import annotations

import argparse
import asyncio
import os
import signal
import sys
from asyncio.subprocess import Process
from contextlib import AsyncExitStack
from pathlib import Path

from confluent_kafka.admin import AdminClient, NewTopic
from sqlalchemy import Engine, create_engine, inspect, text

from moldau import Broker

HERE = Path(__file__).parent
QUERY = """
    select severity, count(*) as minutes, sum(n) as events, max(n) as busiest
    from log_counts group by severity order by events desc
"""


def show(database: Engine) -> None:
    if not inspect(database).has_table("log_counts"):
        return
    with database.connect() as connection:
        rows = connection.execute(text(QUERY)).all()
    print(f"\n{'severity':10}{'events':>9}{'minutes':>9}{'in the busiest':>16}")
    for severity, minutes, events, busiest in rows:
        print(f"{severity:10}{events:9}{minutes:9}{busiest:16}", flush=True)


def create_topics(address: str) -> None:
    admin = AdminClient({"bootstrap.servers": address, "log_level": 5})
    for made in admin.create_topics([NewTopic(topic, 4, -1) for topic in ("log-events", "log-counts")]).values():
        made.exception()  # it may exist from an earlier run


async def main(options: argparse.Namespace) -> None:
    directory = Path(options.data_dir).absolute()
    directory.mkdir(parents=True, exist_ok=True)
    url = options.database or f"sqlite:///{directory / 'logs.db'}"
    environment = {**os.environ, "LOG_FILES": options.files, "DATABASE_URL": url}
    once = ["--once"] if options.once else []
    async with AsyncExitStack() as stack:
        address = options.bootstrap
        if address is None:
            address = (await stack.enter_async_context(Broker(directory / "broker"))).bootstrap_servers
        await asyncio.to_thread(create_topics, address)
        database = create_engine(url.replace("postgresql://", "postgresql+psycopg://", 1))
        stack.callback(database.dispose)

        async def start(*words: str) -> Process:
            command = [sys.executable, "-m", "moldau", *words, "-b", address, *once]
            process = await asyncio.create_subprocess_exec(*command, cwd=HERE, env=environment)
            stack.push_async_callback(end, process)
            return process

        stages = [
            ("connect", "run", "worker.properties", "files.toml"),
            ("streams", "run", "counts:app", "--http", options.http, "-X", f"state.dir={directory / 'state'}"),
            ("connect", "run", "worker.properties", "database.toml"),
        ]
        if options.once:
            for words in stages:
                if await (await start(*words)).wait():
                    raise SystemExit(f"moldau {' '.join(words)} failed; see the error above")
            show(database)
            return
        running = [await start(*words) for words in stages]
        stopping = asyncio.Event()
        for number in (signal.SIGINT, signal.SIGTERM):
            asyncio.get_running_loop().add_signal_handler(number, stopping.set)
        while not stopping.is_set() and all(process.returncode is None for process in running):
            await asyncio.to_thread(show, database)
            await asyncio.wait([asyncio.create_task(stopping.wait())], timeout=5)


async def end(process: Process) -> None:
    if process.returncode is None:
        process.terminate()
    await process.wait()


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
    asyncio.run(main(parser.parse_args()))
