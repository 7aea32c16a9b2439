"""Collects the parts of a debug bundle and writes the archive.

Each part is collected separately, so a failure affects only that part. All content is redacted.
"""

from __future__ import annotations

import dataclasses
import io
import json
import os
import platform
import subprocess
import tarfile
import time
from collections import deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from importlib import metadata
from typing import Any, NamedTuple

from moldau import __version__
from moldau.cli.diagnostics.doctor_machine import machine
from moldau.client.admin.admin_client import Admin
from moldau.client.admin.log_dirs import log_directories
from moldau.client.admin.metadata import cluster_state
from moldau.client.admin.quorum import quorum
from moldau.client.config import Connection
from moldau.client.groups.group_admin import all_groups
from moldau.client.net.broker_pool import BrokerPool
from moldau.core.base.errors import MoldauError
from moldau.core.offline.backup.control_client import connect_to_broker
from moldau.core.offline.storage_tool import describe
from moldau.security.redaction import Redactor, is_secret_name

PART_MAX = 8 << 20
BUNDLE_MAX = 64 << 20
FILES_MAX = 20_000
LOG_LINES = 20_000
TIMEOUT_S = 10.0

BundlePart = tuple[str, Callable[[], Any]]


class BundleSources(NamedTuple):
    """The sources from which a debug bundle is collected. An empty value skips that source."""

    data_dirs: Sequence[str]
    logs: Sequence[str]
    unit: str
    metrics: str


def parts(connection: Connection, places: BundleSources) -> Iterator[BundlePart]:
    """Yield the file name of each part of a debug bundle, with the function that collects its content."""
    yield "versions.json", versions
    yield "machine.json", lambda: [check.row() for check in machine(places.data_dirs[0])]
    yield "broker.json", lambda: _broker(places.data_dirs)
    yield "files.txt", lambda: "\n".join(_files(places.data_dirs))
    yield "cluster.json", lambda: _ask(connection, cluster_state)
    yield "groups.json", lambda: _ask(connection, all_groups)
    yield "settings.json", lambda: _settings(connection)
    yield "quorum.json", lambda: {"quorum": quorum(connection), "log_directories": log_directories(connection)}
    yield "metrics.txt", lambda: _metrics(places.metrics)
    for number, path in enumerate(places.logs, 1):
        yield f"log-{number}.txt", partial(tail, path)
    if places.unit:
        yield "journal.txt", lambda: _journal(places.unit)


def pack(collectors: Iterator[BundlePart], redactor: Redactor, stream: Any) -> dict[str, str]:
    """Write the archive and return each part's outcome. Sizes are limited by PART_MAX and BUNDLE_MAX."""
    outcomes: dict[str, str] = {}
    left = BUNDLE_MAX
    folder = time.strftime("moldau-debug-%Y%m%d-%H%M%S", time.gmtime())
    with tarfile.open(fileobj=stream, mode="w:gz") as archive:
        for name, make in collectors:
            text, outcome = _collect(make)
            content = redactor(text).encode(errors="replace")
            if len(content) > min(PART_MAX, left):
                content = content[len(content) - min(PART_MAX, left) :]
                outcome = "too long: only the end is included"
            left -= len(content)
            outcomes[name] = outcome
            _add(archive, f"{folder}/{name}", content)
        _add(archive, f"{folder}/parts.json", redactor(_json(outcomes)).encode())
    return outcomes


def _collect(make: Callable[[], Any]) -> tuple[str, str]:
    """Collect one part of a debug bundle, and return its text and its outcome: "ok" or the error."""
    try:
        content = make()
    except Exception as error:  # noqa: BLE001 - the other parts are still needed
        why = f"{type(error).__name__}: {error}" if not isinstance(error, MoldauError) else str(error)
        return f"unavailable: {why}\n", f"unavailable: {why}"
    return (content if isinstance(content, str) else _json(content)), "ok"


def _json(content: Any) -> str:
    return json.dumps(_plain(content), indent=1, default=str, ensure_ascii=False) + "\n"


def _plain(value: Any) -> Any:
    """Convert dataclasses, sets and tuple keys recursively to values that JSON supports."""
    if dataclasses.is_dataclass(value):
        value = {field.name: getattr(value, field.name) for field in dataclasses.fields(value)}
    if isinstance(value, Mapping):
        return {"-".join(map(str, key)) if isinstance(key, tuple) else key: _plain(value[key]) for key in value}
    if isinstance(value, set | frozenset):
        return sorted(value)
    return [_plain(item) for item in value] if isinstance(value, list | tuple) else value


def _add(archive: tarfile.TarFile, name: str, content: bytes) -> None:
    info = tarfile.TarInfo(name)
    info.size, info.mtime, info.mode = len(content), int(time.time()), 0o600
    archive.addfile(info, io.BytesIO(content))


# -- the parts


def versions() -> dict[str, Any]:
    """Return the versions of Moldau, Python and every installed package."""
    return {
        "moldau": __version__,
        "python": platform.python_version(),
        "system": platform.platform(),
        "cores": os.cpu_count(),
        "packages": dict(sorted((package.metadata["Name"], package.version) for package in metadata.distributions())),
    }


def _broker(data_dirs: Sequence[str]) -> Any:
    """Return the state of the data directories, and of the broker process that uses them."""
    state: dict[str, Any] = {"directories": [describe(path) for path in data_dirs]}
    broker = connect_to_broker(list(data_dirs))
    if broker is None:
        return {**state, "process": "no running broker uses these directories"}
    with broker:
        return {**state, "process": broker.ask("state")}


def _files(data_dirs: Sequence[str]) -> Iterator[str]:
    """Yield the size, modification time and path of up to FILES_MAX data files, but never their content."""
    count = 0
    for top in data_dirs:
        for folder, _, names in os.walk(top):
            for name in sorted(names):
                count += 1
                if count > FILES_MAX:
                    yield f"and more than {FILES_MAX} files"
                    return
                path = os.path.join(folder, name)
                try:
                    state = os.lstat(path)
                except OSError:
                    continue
                changed = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(state.st_mtime))
                yield f"{state.st_size:>14} {changed} {path}"


def _ask(connection: Connection, request: Callable[[BrokerPool], Any]) -> Any:
    with BrokerPool(connection) as brokers:
        return request(brokers)


def _settings(connection: Connection) -> Any:
    """Return the non-default configs of the brokers and of the first 500 topics.

    Brokers hide sensitive values. This function also hides values whose names suggest a secret.
    """

    cluster = Admin(connection)
    by_resource = {f"broker {broker.id}": cluster.broker_configs(broker.id) for broker in cluster.description().brokers}
    by_resource |= {f"topic {topic.name}": cluster.topic_configs(topic.name) for topic in cluster.topics()[:500]}
    return {
        name: {
            entry.name: "[hidden]" if is_secret_name(entry.name) else entry.value
            for entry in configs
            if entry.source != "DEFAULT_CONFIG"
        }
        for name, configs in by_resource.items()
    }


def _metrics(address: str) -> str:
    """Download the broker's metrics from HOST:PORT, and return them as text."""
    import urllib.request

    if not address:
        return "no metrics listener was given (--metrics HOST:PORT)\n"
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with opener.open(f"http://{address}/metrics", timeout=TIMEOUT_S) as answer:
        text: str = answer.read(PART_MAX).decode(errors="replace")
        return text


def tail(path: str) -> str:
    """Return the last lines of a text file."""
    with open(path, "rb") as file:
        size = file.seek(0, os.SEEK_END)
        file.seek(max(0, size - PART_MAX))
        lines = deque(file, LOG_LINES)
    return b"".join(lines).decode(errors="replace")


def _journal(unit: str) -> str:
    command = ["journalctl", "--no-pager", "--output=short-iso", f"--lines={LOG_LINES}", f"--unit={unit}"]
    return subprocess.run(command, capture_output=True, text=True, timeout=60, check=True).stdout
