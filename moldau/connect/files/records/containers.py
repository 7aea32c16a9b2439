r"""A container's record gets fields from the runtime's envelope around the line, and from the log's path.

| `file` | Fields besides `stream` and `file` |
|---|---|
| `/var/log/pods/*/*/*.log` | `namespace`, `pod`, `pod_uid`, `container` |
| `/var/log/containers/*.log` | `namespace`, `pod`, `container`, `container_id` |
| `/var/lib/docker/containers/*/*-json.log` | `container_id`, `container`, `attrs.NAME` for log attributes |

- The second path has links to the first, so use only one of them. The directories may be mounted anywhere.
- Docker's `container` comes from `config.v2.json`. So do the pod's fields, if the labels there have them.
- `node` is the setting of that name, or else the variable `NODE_NAME`.
- Multiline rules and the parser get the text that the program wrote. If the text has no time, `timestamp` is the
  runtime's time.
- A line without an envelope is sent unchanged, with a null `stream`, and counted as `invalid_container_lines`.
- In Docker's JSON, half a surrogate pair or a byte that is not UTF-8 is escaped, as in `\ud83d` and `\xff`.

Implementation:
CRI (containerd, CRI-O)   2026-12-26T10:15:00.123456789Z stdout F the text        P instead of F: it continues
Docker's json-file        {"log":"the text\n","stream":"stdout","time":"..."}     without the \n: it continues

NULs before an envelope are skipped: they are what a power cut leaves of the lines that were not yet on disk.
"""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Mapping
from datetime import UTC, datetime, timedelta
from typing import Any

import msgspec

from moldau.connect.parsing.json_repair import repaired
from moldau.core.base.documents import load_struct

# The text, whether it continues, the stream, the time in ms, and Docker's attributes.
Fragment = tuple[bytes, bool, str | None, int | None, Mapping[str, str] | None]
Unwrap = Callable[[bytes], Fragment | None]  # None: the line has another format

_CRI = re.compile(rb"\0*+(\d{4}-\S{15,40}) std(out|err) ([PF])(?::\S*)?(?: |\Z)")
_STREAMS = {b"out": "stdout", b"err": "stderr"}
_EPOCH, _MS = datetime(1970, 1, 1, tzinfo=UTC), timedelta(milliseconds=1)

# Kubernetes' names have no underscores. The folders above these may be mounted anywhere.
_POD_LOG = re.compile(r"/(?P<namespace>[^/_]+)_(?P<pod>[^/_]+)_(?P<pod_uid>[^/_]+)/(?P<container>[^/]+)/\d+\.log[^/]*$")
_LINK = re.compile(r"/(?P<pod>[^/_]+)_(?P<namespace>[^/_]+)_(?P<container>[^/]+)-(?P<container_id>[0-9a-f]{64})\.log$")
_DOCKER_LOG = re.compile(r"/(?P<container_id>[0-9a-f]{64})-json\.log[^/]*$")
_DOCKER_DEPTH = 2  # the envelope and its attrs
_DOCKER_CONFIG_BYTES = 1 << 20
_LABELS = {"namespace": "pod.namespace", "pod": "pod.name", "pod_uid": "pod.uid", "container": "container.name"}


class _DockerLine(msgspec.Struct, gc=False):
    log: str
    time: str
    stream: str | None = None
    attrs: dict[str, str] | None = None


class _DockerConfig(msgspec.Struct, rename="pascal"):
    labels: dict[str, str] | None = None


class _DockerContainer(msgspec.Struct, rename="pascal"):
    name: str = ""
    config: _DockerConfig | None = None


_decode_docker = msgspec.json.Decoder(_DockerLine).decode


def _cri(line: bytes) -> Fragment | None:
    found = _CRI.match(line)
    if found is None:
        return None
    time, stream, tag = found.groups()
    return line[found.end() :], tag == b"P", _STREAMS[stream], _time_ms(time.decode("latin-1")), None


def _docker(line: bytes) -> Fragment | None:
    try:
        found = _decode_docker(line)
    except (ValueError, msgspec.DecodeError, RecursionError):
        if not (line := line.lstrip(b"\0")).startswith(b'{"log":'):
            return None
        try:
            found = _decode_docker(repaired(line, _DOCKER_DEPTH))
        except (ValueError, msgspec.DecodeError):
            return None
    if found.stream not in ("stdout", "stderr", None):
        return None
    text = found.log.encode()
    return text.removesuffix(b"\n"), not text.endswith(b"\n"), found.stream, _time_ms(found.time), found.attrs


def _either(line: bytes) -> Fragment | None:
    return _docker(line) if line.lstrip(b"\0").startswith(b"{") else _cri(line)


FORMATS: dict[str, Unwrap] = {"auto": _either, "cri": _cri, "docker": _docker}


def _time_ms(text: str) -> int | None:
    try:
        return (datetime.fromisoformat(text) - _EPOCH) // _MS
    except (ValueError, TypeError):  # TypeError: it has no zone
        return None


def container_fields(path: str) -> dict[str, Any]:
    """The namespace, pod and container of a log file, as far as they are known."""
    for pattern in (_LINK, _POD_LOG):
        if found := pattern.search(path):
            return found.groupdict()
    found = _DOCKER_LOG.search(path)
    return {} if found is None else _docker_names(os.path.dirname(path)) | found.groupdict()


def _docker_names(folder: str) -> dict[str, Any]:
    """Docker's paths have only the id. The name is in a file beside the log."""
    try:
        with open(os.path.join(folder, "config.v2.json"), "rb") as file:
            found = load_struct(file.read(_DOCKER_CONFIG_BYTES), _DockerContainer)
    except (OSError, ValueError):
        return {}
    labels = (found.config and found.config.labels) or {}
    names = {field: labels.get(f"io.kubernetes.{label}") for field, label in _LABELS.items()}
    names["container"] = names["container"] or found.name.removeprefix("/")
    return {field: name for field, name in names.items() if name}
