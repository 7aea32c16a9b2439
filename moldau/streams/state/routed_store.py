"""Presents the stores of several partitions as one store, so that an operator can run once for all of them."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence

import polars as pl

from moldau.streams.columnar.binary import spans_of_list
from moldau.streams.columnar.records import ValueSpans
from moldau.streams.state.keyed_store import KeyedStore


class RoutedStore:
    """Offers the methods of `KeyedStore` that operators use, and sends each call to the store of one partition.

    `owner` extracts from a store key the input key that it belongs to. The caller fills `partitions` with the
    partition of each such key in the batch. A range must not span several input keys.

    If `owner` returns None, the entry describes a whole partition. Such entries can only be read, and the caller must
    make sure that they are equal in all stores.
    """

    def __init__(self, stores: Mapping[int, KeyedStore], owner: Callable[[bytes], bytes | None]) -> None:
        self.partitions: dict[bytes | None, int] = {}
        self.changed: set[int] = set()  # the partitions that were written to; the caller empties this set
        self._stores = stores
        self._owner = owner
        self._last_read: dict[bytes, int] = {}  # the partitions of the keys of `get_many`, which are often written next
        self._first = next(iter(stores.values()))
        self.view = self._first.view  # Queries read the partitions' own stores instead.

    def _reading(self, key: bytes) -> KeyedStore:
        owner = self._owner(key)
        return self._first if owner is None else self._stores[self.partitions[owner]]

    def _writing(self, key: bytes) -> KeyedStore:
        owner = self._owner(key)
        assert owner is not None, key
        partition = self.partitions[owner]
        self.changed.add(partition)
        return self._stores[partition]

    def _partitions_of(self, keys: Iterable[bytes]) -> list[int]:
        """Return the partition of each store key. None of them may describe a whole partition."""
        return list(map(self.partitions.__getitem__, map(self._owner, keys)))

    def get(self, key: bytes) -> bytes | None:
        return self._reading(key).get(key)

    def get_many(self, keys: Iterable[bytes], prefix: bytes = b"") -> list[bytes | None]:
        names = list(map(prefix.__add__, keys) if prefix else keys)
        partitions = self._partitions_of(names)
        self._last_read = dict(zip(names, partitions, strict=True))
        return list(map(KeyedStore.get, map(self._stores.__getitem__, partitions), names))

    def get_column(self, keys: pl.Series, prefix: bytes = b"") -> ValueSpans:
        return spans_of_list(self.get_many(keys.to_list(), prefix))

    def range(self, start: bytes, stop: bytes | None = None, *, reverse: bool = False) -> Iterator[tuple[bytes, bytes]]:
        return self._reading(start).range(start, stop, reverse=reverse)

    def put_or_delete(self, key: bytes, value: bytes | None = None, expires_ms: int | None = None) -> None:
        self._writing(key).put_or_delete(key, value, expires_ms)

    put = delete = put_or_delete

    def put_many(self, keys: Iterable[bytes], values: Sequence[bytes | None], prefix: bytes = b"") -> None:
        names = list(map(prefix.__add__, keys) if prefix else keys)
        try:
            partitions = list(map(self._last_read.__getitem__, names))
        except KeyError:
            partitions = self._partitions_of(names)
        self.changed.update(partitions)
        for at, name, value in zip(partitions, names, values, strict=True):
            if value is None:
                self._stores[at].delete(name)
            else:
                self._stores[at].put(name, value)

    def put_column(self, keys: pl.Series, values: ValueSpans, prefix: bytes = b"") -> None:
        self.put_many(keys.to_list(), values.to_list(), prefix)

    def delete_range(self, start: bytes, stop: bytes | None = None) -> None:
        self._writing(start).delete_range(start, stop)
