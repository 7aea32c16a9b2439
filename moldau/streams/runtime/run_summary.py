"""Formats the record counts that a run with `--once` prints at its end."""

from __future__ import annotations

from collections.abc import Collection, Mapping

from moldau.client.pipeline.reports import ProgramReport

_NAMED_MAX = 10  # the most counters to list, because a route may write to thousands of topics


def run_summary(report: ProgramReport) -> str:
    """Return one line with the numbers of records read, written and dropped.

    Only committed records count. Internal topics are left out. If a program with windows wrote nothing to an output,
    the line ends with a hint.
    """
    letters = {topic: count for topic, count in report.records_out.items() if topic in report.dead_letters}
    parts = [
        f"read {_counts(report.records_in, report.internal_topics)}",
        f"written {_counts(report.records_out, {*report.internal_topics, *letters})}",
        f"dropped {_counts(report.dropped)}",
    ]
    if letters:
        parts.append(f"dead letters {_counts(letters)}")
    if report.rounded_values:
        parts.append(f"rounded values {report.rounded_values}")
    has_windows = any(table.window_ms or "window_end" in table.times for table in report.tables)
    has_empty_output = any(not report.records_out.get(topic) for topic in report.outputs)
    hint = "; open windows wait for the next run" if has_windows and has_empty_output else ""
    return f"{report.name}: records {', '.join(parts)}{hint}"


def _counts(counts: Mapping[str, int], excluded: Collection[str] = ()) -> str:
    """Format the total of some counters, followed by each counter if there are only a few."""
    kept = {name: count for name, count in sorted(counts.items()) if count and name not in excluded}
    details = ", ".join(f"{name}: {count}" for name, count in kept.items())
    return f"{sum(kept.values())} ({details})" if 0 < len(kept) <= _NAMED_MAX else str(sum(kept.values()))
