"""Formats sizes and counts for messages."""

from __future__ import annotations


def size_text(size: float) -> str:
    """Format a number of bytes with a binary unit, for example 1536 as "1.5 KiB"."""
    for unit in ("B", "KiB", "MiB", "GiB", "TiB", "PiB"):
        if size < 1024 or unit == "PiB":
            break
        size /= 1024
    return f"{size:.0f} {unit}" if unit == "B" or size >= 100 else f"{size:.1f} {unit}"


def count_text(count: int, noun: str) -> str:
    """Format a count with a noun that has a regular plural, as in "1 move" and "2 moves"."""
    return f"{count} {noun}{'' if count == 1 else 's'}"
