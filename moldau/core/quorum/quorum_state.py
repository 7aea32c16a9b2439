"""The file `quorum-state` beside the metadata log: the epoch, leader and vote, in Kafka's JSON.

    {"leaderId":1,"leaderEpoch":2,"votedId":-1,"votedDirectoryId":"AAAAAAAAAAAAAAAAAAAAAA","data_version":1}

Crash safety: the file is replaced atomically (temporary file, sync, rename). It is durable before the node sends any
message that depends on it. So a voter never votes twice in an epoch, and never leads the same epoch twice.
"""

from __future__ import annotations

import json
from typing import Any, NamedTuple

from moldau.core.base.documents import load_document
from moldau.core.base.errors import CorruptData
from moldau.core.base.ids import ZERO_UUID, uuid_from_text, uuid_text

FILE = "quorum-state"
NO_NODE = -1

# Version 0 identifies voters by node id only. Version 1 adds directory ids (KIP-853).
_VERSIONS = (0, 1)
_WRITTEN = 1


class ElectionState(NamedTuple):
    """A voter's persistent state. `voted_id` is the candidate that it voted for in `epoch`."""

    epoch: int = 0
    leader_id: int = NO_NODE
    voted_id: int = NO_NODE
    voted_directory_id: bytes = ZERO_UUID


def encode(state: ElectionState) -> bytes:
    content = {
        "leaderId": state.leader_id,
        "leaderEpoch": state.epoch,
        "votedId": state.voted_id,
        "votedDirectoryId": uuid_text(state.voted_directory_id),
        "data_version": _WRITTEN,
    }
    return json.dumps(content, separators=(",", ":")).encode()


def decode(content: bytes) -> ElectionState:
    """Decode the file `quorum-state`. Raise CorruptData if it is invalid or has an unknown version."""
    try:
        values: Any = load_document(json.loads, content)
        if values["data_version"] not in _VERSIONS:
            raise CorruptData(f"{FILE} has version {values['data_version']}, which this release does not know")
        return ElectionState(
            int(values["leaderEpoch"]),
            int(values["leaderId"]),
            int(values["votedId"]),
            uuid_from_text(values.get("votedDirectoryId") or uuid_text(ZERO_UUID)),
        )
    except (ValueError, KeyError, TypeError) as error:
        raise CorruptData(f"{FILE} cannot be read: {error!r}") from error
