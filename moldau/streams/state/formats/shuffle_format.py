"""Defines the msgpack records of an operator's repartition topic, and the checkpoint in its changelog.

    repartition  key    null          value  a `ShuffleChunk` of rows, or a `ShuffleProgress`
    changelog    key    "checkpoint"  value  an `OperatorCheckpoint`; the other records are the store's

Rows travel as Arrow IPC streams, so that neither side handles them one by one.
"""

from __future__ import annotations

import io

import msgspec
import polars as pl

CHECKPOINT_KEY = b"checkpoint"
_VIEW_BYTES = 16


class ShuffleChunk(msgspec.Struct, array_like=True, tag=1):
    input: int
    partition: int
    rows: bytes


class ShuffleProgress(msgspec.Struct, array_like=True, tag=2, omit_defaults=True):
    input: int
    partition: int
    partitions: int
    progress: tuple[int, int, bool, bool]
    # A lookup waits until its table's sources have been read far enough. These are their (topic, partition, offset)
    # values.
    offsets: list[tuple[str, int, int]] = []
    read_ms: int | None = None  # `TimeProgress.read_ms`, if it is known
    drained: bool = False


class OperatorCheckpoint(msgspec.Struct):
    """The schema and input progress that an operator's task stores.

    A sender is an upstream partition. A sender's idle state is not stored, because the sender will report it again.
    """

    shape: str
    shown: int
    partitions: dict[int, int] = {}  # the partition count of each input
    senders: list[tuple[int, int, int]] = []  # (input, partition, watermark) of each sender
    labels: list[str] = []  # the label of each input
    # The progress of `TableRelay`: for each receiving operator, the key of the next stored row to send.
    relayed: dict[str, bytes | None] | msgspec.UnsetType = msgspec.UNSET
    horizon: list[int] | msgspec.UnsetType = msgspec.UNSET  # see `RevisionHorizon.stored`


encode = msgspec.msgpack.encode
decode_message = msgspec.msgpack.Decoder(ShuffleChunk | ShuffleProgress).decode
decode_checkpoint = msgspec.msgpack.Decoder(OperatorCheckpoint).decode


def frame_to_bytes(frame: pl.DataFrame) -> bytes:
    # Use the oldest Arrow format for lists and structs. In the newer format, a sliced frame would be written with all
    # the string buffers of the original frame.
    level = pl.CompatLevel.oldest() if any(dtype.is_nested() for dtype in frame.dtypes) else None
    return frame.write_ipc_stream(None, compat_level=level).getvalue()


def row_bytes(frame: pl.DataFrame) -> int:
    """Estimate the serialized size of one row of a non-empty frame."""
    views = sum(dtype in (pl.String, pl.Binary) for dtype in frame.dtypes)  # `estimated_size` omits string views.
    return int(frame.estimated_size()) // frame.height + _VIEW_BYTES * views + 1


def frame_from_bytes(data: bytes) -> pl.DataFrame:
    return pl.read_ipc_stream(io.BytesIO(data))
