"""Observes the records that a worker publishes for the files in `inputs/logs.toml`."""

import time
import tomllib
from pathlib import Path

from tests.compatibility.exact_json import decode
from tests.compatibility.probes.harness import INPUTS, as_text, read_topics, run_connectors, running_broker


def write_files(folder, files):
    for name, text in files.items():
        path = folder / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text.removesuffix("\n") + "\n")


def described(message, started_ms):
    """Return a record's fields, with its timestamp and its headers as further members."""
    is_object = message.value().startswith(b"{")
    fields = decode(message.value()) if is_object else {"(text)": as_text(message.value())}
    fields["(timestamp)"] = message.timestamp()[1]
    for name in ("timestamp", "(timestamp)"):
        if isinstance(fields.get(name), int) and started_ms <= fields[name] <= time.time() * 1000:
            fields[name] = "<now>"
    # The values of these headers are for Moldau's sinks, and can depend on the file's path.
    fields["(headers)"] = " ".join(sorted(name for name, _ in message.headers() or ()))
    return fields


def observe():
    started_ms = int(time.time() * 1000)
    connectors = {}
    for name, settings in tomllib.loads((INPUTS / "logs.toml").read_text()).items():
        folder = Path(name).absolute()
        write_files(folder, settings.pop("files"))
        connectors[name] = {"connector.class": "FileStreamSource", "file": f"{folder}/**/*", "topic": name, **settings}
    records = {name: {} for name in connectors}
    with running_broker() as broker:
        for topic in connectors:
            broker.create_topic(topic)
        run_connectors(connectors)
        for message in read_topics(broker, connectors):
            key = str(as_text(message.key())).replace(f"{Path(message.topic()).absolute()}/", "<file>")
            records[message.topic()].setdefault(key, []).append(described(message, started_ms))
    return {name: dict(sorted(by_key.items())) for name, by_key in records.items()}
