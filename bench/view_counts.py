"""A stream program: page views by user, in windows of ten seconds. `bench/streams.py` runs it.

    python -m bench.view_counts BOOTSTRAP APPLICATION [REGISTRY]

`ViewCounts.java` of tests/interop/clients/java_exactly_once is the same for Kafka Streams. With the URL of
a schema registry, it reads and writes Avro instead of JSON.
"""

from __future__ import annotations

import sys
from datetime import timedelta

import msgspec

from moldau.streams import App, count, tumbling


class View(msgspec.Struct):
    user: str
    page: str
    at: int


def program(bootstrap: str, name: str, registry: str = "") -> App:
    app = App(name, bootstrap_servers=bootstrap, settings={"schema.registry.url": registry} if registry else {})
    form, suffix = ("avro", "-avro") if registry else ("json", "")
    views = app.stream(f"views{suffix}", value=View, format=form, timestamp="at").group_by_key()
    views.window(tumbling(timedelta(seconds=10))).aggregate("per-window", n=count()).to(f"counts{suffix}", format=form)
    return app


if __name__ == "__main__":
    program(*sys.argv[1:]).run(http="")
