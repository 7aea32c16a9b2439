"""Makes small batches take the code paths that stream programs normally use only for large batches."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from unittest.mock import patch

# For each threshold, the modules of `moldau.streams` that define or import it.
_THRESHOLDS = {
    "ROWS_MIN": ("columnar.batch", "columnar.columns", "columnar.encoded_rows", "engine.sources.change_events"),
    "FIELDS_PER_CUT": ("columnar.stored_fields",),
    "_ROWS_MIN": ("columnar.json_encoder",),
    "_KEYS_MIN": ("columnar.keys",),
    "SPANS_MIN": ("columnar.binary", "columnar.records"),
    "VIEWS_MIN": ("columnar.binary",),
    "KERNEL_ROWS": ("state.row_pages",),
    "COLUMN_MIN": ("state.keyed_store", "state.packed_map"),
    "GARBAGE_MIN": ("state.packed_map",),
    "PAGE_BYTES": ("state.row_index",),
    "RUN_MIN": ("operators.captured_table",),
    "BATCH_MIN": ("engine.sources.change_events",),
    "EVENTS_MIN": ("engine.sources.event_batches",),
}


@contextmanager
def column_paths(seed: int) -> Iterator[None]:
    """Lower the thresholds for two of three seeds: to 1, or to 4 so that a run mixes both paths."""
    with ExitStack() as stack:
        if threshold := (1, None, 4)[seed % 3]:
            for name, modules in _THRESHOLDS.items():
                for module in modules:
                    stack.enter_context(patch(f"moldau.streams.{module}.{name}", threshold))
        yield
