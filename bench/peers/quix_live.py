"""Runs the processor of `bench/live/steps.py` in Quix Streams, exactly once and with a commit every 100 ms.

The program runs in an environment of its own. The arguments are BOOTSTRAP, APPLICATION, and the prefix of the topics.
"""

from __future__ import annotations

import sys
from tempfile import TemporaryDirectory
from typing import Any

from quixstreams import Application, State


def add_payment(payment: dict[str, Any], state: State) -> dict[str, Any]:
    n, amount = state.get("total", (0, 0))
    state.set("total", (n + 1, amount + payment["amount"]))
    return {"account": payment["account"], "n": n + 1, "amount": amount + payment["amount"]}


def main(bootstrap: str, name: str, prefix: str) -> None:
    with TemporaryDirectory(prefix="quix-") as directory:
        app = Application(
            bootstrap,
            consumer_group=name,
            auto_offset_reset="earliest",
            processing_guarantee="exactly-once",
            commit_interval=0.1,
            state_dir=directory,
            loglevel="WARNING",
        )
        totals = app.dataframe(app.topic(prefix + "payments")).apply(add_payment, stateful=True)
        totals.to_topic(app.topic(prefix + "by_account"))
        app.run()


if __name__ == "__main__":
    main(*sys.argv[1:])
