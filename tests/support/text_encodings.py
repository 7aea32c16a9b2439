"""A text file as different editors save it: each form has to be read as the same text."""

from __future__ import annotations


def saved(text: str) -> dict[str, bytes]:
    """The forms by name. `text` ends in a newline."""
    windows = text.replace("\n", "\r\n")
    return {
        "a byte order mark": text.encode("utf-8-sig"),
        "CR LF": windows.encode(),
        "no last newline": text.removesuffix("\n").encode(),
        "CR LF and a byte order mark": windows.encode("utf-8-sig"),
        "UTF-16": windows.encode("utf-16"),
        "UTF-16, big endian": b"\xfe\xff" + windows.encode("utf-16-be"),
        "UTF-16 without a mark": windows.encode("utf-16-le"),
    }
