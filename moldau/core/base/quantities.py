"""Sizes and counts as text for people."""

from __future__ import annotations


def size_text(size: float) -> str:
    """Bytes: 1536 -> 1.5 KiB."""
    for unit in ("B", "KiB", "MiB", "GiB", "TiB", "PiB"):
        if size < 1024 or unit == "PiB":
            break
        size /= 1024
    return f"{size:.0f} {unit}" if unit == "B" or size >= 100 else f"{size:.1f} {unit}"


def count_text(count: int, noun: str) -> str:
    """For a noun with a regular plural: 1 move, 2 moves."""
    return f"{count} {noun}{'' if count == 1 else 's'}"
