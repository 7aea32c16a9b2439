"""Dumps a segment, index, producer snapshot or checkpoint file as rows, like `kafka-dump-log`."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from typing import Any, NamedTuple

from moldau.core.base.errors import StorageError
from moldau.core.log.file_names import EPOCHS_FILE, SNAPSHOT_SUFFIX
from moldau.core.log.producer_state.state_manager import ProducerStateManager
from moldau.core.log.recovery.checkpoint_files import decode_lines
from moldau.core.offline.record_decoders import as_text, decoder_for
from moldau.core.offline.verify_repair import batch_row, batches_of, index_entries

BATCH_COLUMNS = (
    "position",
    "base_offset",
    "last_offset",
    "count",
    "size",
    "codec",
    "timestamp",
    "leader_epoch",
    "producer_id",
    "sequence",
    "control",
    "intact",
)
_BATCH_FILES = (".log", ".checkpoint", ".log.deleted", ".log.swap", ".log.cleaned", ".log.damaged")

ProblemCallback = Callable[[str], None]


class Dump(NamedTuple):
    """The content of a dumped file as rows. `columns` names the fields to show in a table."""

    columns: tuple[str, ...]
    rows: Iterator[dict[str, Any]]


def dump_file(path: str, *, records: bool, complain: ProblemCallback) -> Dump:
    """Return the content of a segment, index, producer snapshot or checkpoint as rows.

    Raise StorageError for any other file, and CorruptData for a corrupt file.
    """
    name = os.path.basename(path)
    if name.endswith(_BATCH_FILES):
        if records:
            return Dump(("offset", "timestamp", "key", "value", "headers"), _records(path, complain))
        return Dump(BATCH_COLUMNS, (batch_row(*entry) for entry in batches_of(path)))
    if name.endswith((".index", ".timeindex")):
        of_index = ("timestamp", "offset") if name.endswith(".timeindex") else ("offset", "position")
        return Dump(of_index, iter(index_entries(path)))
    if name.endswith(SNAPSHOT_SUFFIX):
        return Dump(("producer_id", "epoch", "last_offset"), _producers(path))
    if name == EPOCHS_FILE or name.endswith("-checkpoint"):
        with open(path, "rb") as file:
            lines = decode_lines(file.read())
        columns = ("epoch", "start_offset") if name == EPOCHS_FILE else ("topic", "partition", "offset")
        return Dump(columns, (dict(zip(columns, words, strict=False)) for words in lines))
    raise StorageError(f"{path} is not a segment, index, producer snapshot or checkpoint")


def _records(path: str, complain: ProblemCallback) -> Iterator[dict[str, Any]]:
    """Yield a row for each record in a segment file. Report and skip batches with a wrong checksum."""
    decode = decoder_for(os.path.abspath(path))
    for _, batch, intact in batches_of(path):
        if not intact:
            complain(f"{path}: the batch at offset {batch.base_offset} does not match its checksum")
            continue
        for record in batch.records():
            key, value = decode(batch, record)
            yield {
                "offset": record.offset,
                "timestamp": record.timestamp,
                "key": key,
                "value": value,
                "headers": {name: as_text(content) for name, content in record.headers},
            }


def _producers(path: str) -> Iterator[dict[str, Any]]:
    """Yield a row for each producer in a producer snapshot file."""
    states = ProducerStateManager()
    with open(path, "rb") as file:
        states.load_snapshot(file.read())
    for producer_id, epoch, offset in states.newest():
        yield {"producer_id": producer_id, "epoch": epoch, "last_offset": offset}
