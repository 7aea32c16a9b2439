"""Counts the clicks of simulated visitors: a broker, the program in pages.py, and its queries.

Without -b it starts a temporary broker.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import random
import signal
import subprocess
import sys
import time
from contextlib import AsyncExitStack
from pathlib import Path
from urllib.error import URLError
from urllib.request import urlopen

from confluent_kafka import Producer
from confluent_kafka.admin import AdminClient, NewTopic

from moldau import Broker

HERE = Path(__file__).parent
COUNTRIES = {f"visitor-{number}": ["cz", "de", "at"][number % 3] for number in range(50)}
PAGES = ["/", "/", "/", "/pricing", "/pricing", "/docs", "/blog/streams", "/health"]
MINUTES = 3  # of clicks that are there from the start


def prepare(address: str) -> Producer:
    """Topics, users, and the clicks of the last minutes."""
    admin = AdminClient({"bootstrap.servers": address, "log_level": 5})
    wanted = [NewTopic(topic, 4, -1) for topic in ("views", "users", "views-per-minute")]
    for made in admin.create_topics(wanted).values():
        made.exception()  # it may exist from an earlier run
    # The producer may outlive the broker: do not log that.
    settings = {"bootstrap.servers": address, "partitioner": "murmur2_random", "log_level": 2}
    producer = Producer(settings)
    for user, country in COUNTRIES.items():
        producer.produce("users", json.dumps({"country": country}), user)
    now_ms = int(time.time() * 1000)
    for at in range(now_ms - MINUTES * 60_000, now_ms, 100):
        click(producer, at)
    producer.flush()
    return producer


def click(producer: Producer, at: int) -> None:
    user = random.choice(list(COUNTRIES))
    producer.produce("views", json.dumps({"user": user, "page": random.choice(PAGES), "at": at}), user)


def top(http: str) -> list[str]:
    """The most viewed pages of the last full minute, one a line; nothing before there is one."""
    try:
        with urlopen(f"http://{http}/tables/views-per-minute?window=closed&by=n&first=5", timeout=10) as answer:
            found = json.load(answer)
    except URLError:
        return []
    minute = time.strftime("%H:%M", time.localtime(found["window_start"] / 1000))
    return [f"{minute}  {row['n']:5}  {row['country']}  {row['page']}" for row in found["rows"]]


async def main(options: argparse.Namespace) -> None:
    async with AsyncExitStack() as stack:
        address = options.bootstrap
        if address is None:
            address = (await stack.enter_async_context(Broker())).bootstrap_servers
        producer = await asyncio.to_thread(prepare, address)
        command = [sys.executable, "-m", "moldau", "streams", "run", "pages:app", "-b", address, "--http", options.http]
        if options.bootstrap is None:  # the broker is temporary, so snapshots would be useless
            command += ["-X", "moldau.snapshot.interval.ms=0"]
        program = subprocess.Popen(command, cwd=HERE)
        # Not on this loop: the broker is on it, and the program commits before it ends.
        stack.push_async_callback(asyncio.to_thread, program.wait)
        stack.callback(program.terminate)
        stopping = asyncio.Event()
        for number in (signal.SIGINT, signal.SIGTERM):
            asyncio.get_running_loop().add_signal_handler(number, stopping.set)
        shown: list[str] = []
        while not stopping.is_set():
            if program.poll() is not None:
                raise SystemExit("the program ended; see the error above")
            lines = await asyncio.to_thread(top, options.http)
            if lines and lines != shown:
                shown = lines
                print("\n".join(["minute  views of a page by country", *lines]), flush=True)
                if options.once:
                    break
            click(producer, int(time.time() * 1000))
            producer.poll(0)
            await asyncio.sleep(0.1)
        await asyncio.to_thread(producer.flush)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("-b", "--bootstrap", metavar="HOST:PORT", help="use a running Kafka cluster")
    parser.add_argument("--http", default="127.0.0.1:8084", help="the address for queries. Default: %(default)s")
    parser.add_argument("--once", action="store_true", help="count the existing clicks, show the result, and exit")
    asyncio.run(main(parser.parse_args()))
