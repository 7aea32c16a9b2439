"""Keeps state in RocksDB when it does not fit into memory. The database is written as whole sorted files.

It holds committed state only and is never recovered after a crash: a snapshot or the changelog replaces it.
"""

from __future__ import annotations

import os
import shutil
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from functools import cache
from threading import Lock
from typing import Any

from moldau.core.base.extras import install_command
from moldau.core.base.file_descriptors import raise_open_files_limit
from moldau.streams.errors import MissingExtra, StoreClosed

_CACHE_BYTES = 16 << 20  # the size of the block cache, which all databases of the process share
_TABLE_SUFFIX = ".sst"


@cache
def _rocksdb() -> tuple[Any, Any]:
    """Import rocksdict, and return it with the database options. Raise MissingExtra if it is not installed."""
    try:
        import rocksdict
    except ImportError:
        raise MissingExtra(
            f"state larger than its memory budget needs rocksdict: {install_command('streams')}"
        ) from None
    raise_open_files_limit()  # RocksDB keeps every table file open.
    table = rocksdict.BlockBasedOptions()
    table.set_block_cache(rocksdict.Cache(_CACHE_BYTES))
    table.set_bloom_filter(10, False)
    options = rocksdict.Options(raw_mode=True)
    options.set_block_based_table_factory(table)
    options.set_compression_type(rocksdict.DBCompressionType.lz4())
    options.set_compaction_style(rocksdict.DBCompactionStyle.universal())
    options.set_target_file_size_base(16 << 20)  # Keep files small: building a Bloom filter takes 8 bytes per key.
    options.set_compaction_readahead_size(256 << 10)
    options.set_write_buffer_size(1 << 20)  # A small buffer is enough, because only range deletions use it.
    options.set_manifest_preallocation_size(0)
    options.set_keep_log_file_num(1)
    options.set_stats_dump_period_sec(0)
    return rocksdict, options


class DiskStore:
    """A temporary RocksDB database for spilled state.

    `failed` converts RocksDB's untyped errors into the error to raise. `copied` optionally names a directory with the
    initial contents, as written by the method `link`.

    `get_many` and `scan` may be called by any thread. After `close` they raise StoreClosed.
    """

    def __init__(self, path: str, failed: Callable[[Exception], Exception], copied: str = "") -> None:
        """Open a temporary RocksDB database for state. `copied` may name a directory with its initial contents."""
        self._module, self._options = _rocksdb()
        self._path = path
        self._failed = failed
        self._closing = Lock()
        self._cursor: Any = None  # reused, because creating one costs more than a seek
        try:
            if copied:
                shutil.copytree(copied, path, copy_function=_share)
                # Fail if this file is missing, because RocksDB would silently start an empty database.
                os.stat(os.path.join(path, "CURRENT"))
            self._db: Any = self._module.Rdict(path, self._options)
        except Exception as error:
            raise failed(error) from error

    def get(self, key: bytes) -> bytes | None:
        try:
            return self._db.get(key)  # type: ignore[no-any-return]
        except Exception as error:
            raise self._failed(error) from error

    def get_many(self, keys: list[bytes]) -> list[bytes | None]:
        with self._closing:
            if self._db is None:
                raise StoreClosed
            try:
                return self._db.get(keys)  # type: ignore[no-any-return]
            except Exception as error:
                raise self._failed(error) from error

    def seek(self, start: bytes, stop: bytes, reverse: bool = False) -> Iterator[tuple[bytes, bytes]]:
        """Iterate over a key range with a shared cursor, which is cheaper than `scan`.

        Only the owning thread may call this, and the next call invalidates the iterator.
        """
        if self._cursor is None:
            self._cursor = self._db.iter()
        return self._entries(self._cursor, start, stop, reverse)

    def scan(self, start: bytes, stop: bytes, reverse: bool = False) -> Iterator[tuple[bytes, bytes]]:
        """Iterate over a snapshot of the entries with `start <= key < stop`."""
        with self._closing:
            if self._db is None:
                raise StoreClosed
            return self._entries(self._db.iter(), start, stop, reverse)

    def _entries(self, cursor: Any, start: bytes, stop: bytes, reverse: bool) -> Iterator[tuple[bytes, bytes]]:
        try:
            if reverse:
                cursor.seek_for_prev(stop)
                if cursor.valid() and cursor.key() == stop:
                    cursor.prev()
            else:
                cursor.seek(start)
            step = cursor.prev if reverse else cursor.next
            while cursor.valid() and start <= (key := cursor.key()) < stop:
                yield key, cursor.value()
                step()
            cursor.status()
        except Exception as error:
            raise self._failed(error) from error

    def write(self, entries: Iterable[tuple[bytes, bytes | None]]) -> None:
        """Write entries to the database as one file. A value of None deletes its key.

        There must be at least one entry, and the entries must be sorted by key.
        """
        self._cursor = None
        path = f"{self._path}{_TABLE_SUFFIX}"
        try:
            writer = self._module.SstFileWriter(self._options)
            writer.open(path)
            for key, value in entries:
                if value is None:
                    del writer[key]
                else:
                    writer[key] = value
            writer.finish()
            moved = self._module.IngestExternalFileOptions()
            moved.set_move_files(True)
            self._db.ingest_external_file([path], moved)
        except Exception as error:
            raise self._failed(error) from error

    def delete_range(self, start: bytes, stop: bytes) -> None:
        self._cursor = None
        try:
            self._db.delete_range(start, stop)
        except Exception as error:
            raise self._failed(error) from error

    def link(self, path: str) -> None:
        """Create a directory of hard links to the current contents. Raise OSError if that fails."""
        try:
            self._module.Checkpoint(self._db).create_checkpoint(path)
        except Exception as error:
            raise OSError(str(error)) from error

    def close(self) -> None:
        """Close the database and delete its files."""
        with self._closing:
            db = self._db
            self._db = None
            self._cursor = None
        if db is not None:
            with suppress(Exception):  # Closing can fail on a full disk. Ignore that, as the files are deleted anyway.
                db.close()
        shutil.rmtree(self._path, ignore_errors=True)


def _share(source: str, target: str) -> None:
    """Copy a RocksDB file. Table files never change, so they are hard-linked if possible."""
    if source.endswith(_TABLE_SUFFIX):
        with suppress(OSError):
            os.link(source, target)
            return
    shutil.copyfile(source, target)
