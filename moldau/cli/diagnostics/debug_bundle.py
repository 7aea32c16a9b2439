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
    """Where to collect from. An empty value skips that source."""

    data_dirs: Sequence[str]
    logs: Sequence[str]
    unit: str
    metrics: str


def parts(connection: Connection, places: BundleSources) -> Iterator[BundlePart]:
    """Each part's file name in the archive, and the function that collects it."""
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


def pack(found: Iterator[BundlePart], redactor: Redactor, stream: Any) -> dict[str, str]:
    """Write the archive and return each part's outcome. Sizes are limited by PART_MAX and BUNDLE_MAX."""
    said: dict[str, str] = {}
    left = BUNDLE_MAX
    folder = time.strftime("moldau-debug-%Y%m%d-%H%M%S", time.gmtime())
    with tarfile.open(fileobj=stream, mode="w:gz") as archive:
        for name, make in found:
            text, outcome = _collect(make)
            content = redactor(text).encode(errors="replace")
            if len(content) > min(PART_MAX, left):
                content = content[-min(PART_MAX, left) :]
                outcome = "too long: only the end is included"
            left -= len(content)
            said[name] = outcome
            _add(archive, f"{folder}/{name}", content)
        _add(archive, f"{folder}/parts.json", redactor(_json(said)).encode())
    return said


def _collect(make: Callable[[], Any]) -> tuple[str, str]:
    try:
        content = make()
    except Exception as error:  # noqa: BLE001 - the other parts are still needed
        why = f"{type(error).__name__}: {error}" if not isinstance(error, MoldauError) else str(error)
        return f"unavailable: {why}\n", f"unavailable: {why}"
    return (content if isinstance(content, str) else _json(content)), "ok"


def _json(content: Any) -> str:
    return json.dumps(_plain(content), indent=1, default=str, ensure_ascii=False) + "\n"


def _plain(value: Any) -> Any:
    """Converts what JSON does not allow: dataclasses, sets, and tuples as keys."""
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
    """The versions of Moldau, Python and every installed package."""
    return {
        "moldau": __version__,
        "python": platform.python_version(),
        "system": platform.platform(),
        "cores": os.cpu_count(),
        "packages": dict(sorted((each.metadata["Name"], each.version) for each in metadata.distributions())),
    }


def _broker(data_dirs: Sequence[str]) -> Any:

    state: dict[str, Any] = {"directories": [describe(path) for path in data_dirs]}
    broker = connect_to_broker(list(data_dirs))
    if broker is None:
        return {**state, "process": "no running broker uses these directories"}
    with broker:
        return {**state, "process": broker.ask("state")}


def _files(data_dirs: Sequence[str]) -> Iterator[str]:
    """Size, modification time and path of each file; never its content."""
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
    """Non-default broker and topic configs. Brokers hide sensitive values; secret-like names are hidden too."""

    cluster = Admin(connection)
    found = {f"broker {each.id}": cluster.broker_configs(each.id) for each in cluster.description().brokers}
    found |= {f"topic {each.name}": cluster.topic_configs(each.name) for each in cluster.topics()[:500]}
    return {
        name: {
            each.name: "[hidden]" if is_secret_name(each.name) else each.value
            for each in configs
            if each.source != "DEFAULT_CONFIG"
        }
        for name, configs in found.items()
    }


def _metrics(address: str) -> str:
    import urllib.request

    if not address:
        return "no metrics listener was given (--metrics HOST:PORT)\n"
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with opener.open(f"http://{address}/metrics", timeout=TIMEOUT_S) as answer:
        text: str = answer.read(PART_MAX).decode(errors="replace")
        return text


def tail(path: str) -> str:
    """The end of a text file."""
    with open(path, "rb") as file:
        size = file.seek(0, os.SEEK_END)
        file.seek(max(0, size - PART_MAX))
        lines = deque(file, LOG_LINES)
    return b"".join(lines).decode(errors="replace")


def _journal(unit: str) -> str:
    command = ["journalctl", "--no-pager", "--output=short-iso", f"--lines={LOG_LINES}", f"--unit={unit}"]
    return subprocess.run(command, capture_output=True, text=True, timeout=60, check=True).stdout
