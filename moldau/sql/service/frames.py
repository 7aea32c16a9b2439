"""Defines the frames that the query service and a child process exchange over a socket.

    | kind: 1 byte | length: 4 bytes | payload |

The parent's payloads are pickled. A child's payloads are JSON or plain bytes, because the parent does not trust it.
"""

from __future__ import annotations

import struct
from enum import IntEnum

HEADER = struct.Struct(">BI")
PAYLOAD_BYTES_MAX = 1 << 20  # applies only to the frames of a child


class Kind(IntEnum):
    LOGIN = 0  # the parent's first frame: a ProcessLogin, the SqlLimits, and whether there are masking rules
    JOB = 1  # from the parent
    CANCEL = 2  # from the parent
    PROGRESS = 3  # an empty request from the parent, or the child's response: [records, total]
    OUTPUT = 4  # from the child: the next piece of the job's output
    DONE = 5  # from the child
    OUT_OF_MEMORY = 6  # from the child, instead of DONE
    MASK = 7  # a topic's name from the child, or the parent's response: its TopicMask


def frame(kind: Kind, payload: bytes | memoryview = b"") -> bytes:
    return HEADER.pack(kind, len(payload)) + payload
