"""Declares the metrics of stream programs. A Faust app exports only `RECORDS`."""

from __future__ import annotations

from moldau.core.base.prometheus import gauge

RECORDS = gauge("moldau_streams_records", "Records that were processed since the process began.", ("program", "topic"))
DROPPED_RECORDS = gauge(
    "moldau_streams_dropped_records", "Records that were not processed since the process began.", ("program", "reason")
)
ROUNDED_VALUES = gauge(
    "moldau_streams_rounded_values", "Numbers that SQL tables have rounded since the process began.", ("program",)
)
WATERMARK = gauge(
    "moldau_streams_watermark_seconds", "The event time that a stage has reached, since 1970.", ("program", "stage")
)
