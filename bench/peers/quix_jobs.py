"""The processor of `bench/stream_jobs.py` in Quix Streams. It runs in an environment of its own.

Each line of the standard input is a job: BOOTSTRAP APPLICATION RECORDS. Prints "started" at the first
record, and "done" after the last commit.
"""

from __future__ import annotations

import os
import sys
from pathlib import Path
from typing import Any

from quixstreams import Application, State


def run(bootstrap: str, name: str, records: str) -> None:
    app = Application(
        bootstrap,
        consumer_group=name,
        auto_offset_reset="earliest",
        processing_guarantee="exactly-once",
        commit_interval=1.0,
        state_dir=Path(os.environ["XDG_STATE_HOME"]) / "quix",
        producer_extra_config={"compression.type": "lz4"},
        loglevel="WARNING",
    )
    total = int(records)
    seen = 0

    def on_bid(bid: dict[str, Any], state: State) -> dict[str, Any] | None:
        nonlocal seen
        seen += 1
        if seen == 1:
            print("started", flush=True)
        if seen == total:
            app.stop()
        bids, highest = state.get("bidder", (0, 0))
        state.set("bidder", (bids + 1, max(highest, bid["price"])))
        return {"bidder": bid["bidder"], "bids": bids + 1, "price": bid["price"]} if bid["price"] > highest else None

    results = app.dataframe(app.topic("bids-by-bidder")).apply(on_bid, stateful=True)
    results.filter(lambda result: result is not None).to_topic(app.topic("highest-bids"))
    app.run()
    print("done", flush=True)


if __name__ == "__main__":
    for line in sys.stdin:
        run(*line.split())
