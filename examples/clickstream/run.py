"""Runs platform.toml without the console, in a temporary directory, and prints the top pages of each minute."""

from __future__ import annotations

import argparse
import json
import sys
import tempfile
import time
from pathlib import Path
from urllib.request import urlopen

sys.path.append(str(Path(__file__).absolute().parents[1]))
from launcher import moldau_up

HERE = Path(__file__).parent
CLOSED_AFTER_S = 65  # a window's size and grace period


def top(url: str, since_s: float) -> list[str]:
    """The most viewed pages of the last full minute, one a line; nothing if that minute began before `since_s`."""
    try:
        with urlopen(f"{url}/tables/views-per-minute?window=closed&by=n&first=5", timeout=10) as response:
            found = json.load(response)
    except OSError:
        return []
    if found["window_start"] / 1000 < since_s:
        return []
    minute = time.strftime("%H:%M", time.localtime(found["window_start"] / 1000))
    return [f"{minute}  {row['n']:5}  {row['country']}  {row['page']}" for row in found["rows"]]


def main(options: argparse.Namespace) -> None:
    settings = {"bootstrap": options.bootstrap, "streams.clickstream.listener": options.http}
    since_s = (time.time() - CLOSED_AFTER_S) // 60 * 60
    with (
        tempfile.TemporaryDirectory(prefix="clickstream-") as data,
        moldau_up(HERE, Path(data), "--without=console", settings=settings) as platform,
    ):
        url = platform.addresses()["streams.clickstream"]
        shown: list[str] = []
        while platform.process.poll() is None and not (shown and options.once):
            if (lines := top(url, since_s)) and lines != shown:
                shown = lines
                print("\n".join(["minute  views of a page by country", *lines]), flush=True)
            platform.wait(0.2)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("-b", "--bootstrap", metavar="HOST:PORT", help="use a running Kafka cluster")
    parser.add_argument("--http", default="127.0.0.1:8084", help="the address for queries. Default: %(default)s")
    parser.add_argument("--once", action="store_true", help="count the existing clicks, show the result, and exit")
    main(parser.parse_args())
