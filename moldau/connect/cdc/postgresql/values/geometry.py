"""Parses the geometric types of PostgreSQL and PostGIS into Debezium's structs, which use well-known binary (WKB)."""

from __future__ import annotations

import struct
from collections.abc import Sequence
from typing import Any

_HAS_SRID = 0x20000000
_POINT = 1
_LINE_STRING = 2
_POLYGON = 3


def _numbers(text: bytes) -> list[float]:
    """Return all coordinates in the text of a geometric value."""
    return [float(number) for number in text.translate(None, b"()[]{}<>").split(b",")]


def _point(x: float, y: float) -> dict[str, Any]:
    return {"x": x, "y": y, "wkb": struct.pack("<BIdd", 1, _POINT, x, y), "srid": None}


def _shape(kind: int, coordinates: Sequence[float], **extensions: str) -> dict[str, Any]:
    """Return Debezium's Geometry struct for a line string or a polygon with these coordinates."""
    rings = struct.pack("<I", 1) if kind == _POLYGON else b""
    points = struct.pack(f"<I{len(coordinates)}d", len(coordinates) // 2, *coordinates)
    return {"wkb": struct.pack("<BI", 1, kind) + rings + points, "srid": None, "extensions": extensions}


def point(text: bytes) -> dict[str, Any]:
    return _point(*_numbers(text))


def line(text: bytes) -> dict[str, Any]:
    return dict(zip("abc", _numbers(text), strict=True))


def circle(text: bytes) -> dict[str, Any]:
    x, y, radius = _numbers(text)
    return {"center": _point(x, y), "radius": radius}


def segment(text: bytes) -> dict[str, Any]:
    return _shape(_LINE_STRING, _numbers(text), type="lseg")


def path(text: bytes) -> dict[str, Any]:
    return _shape(_LINE_STRING, _numbers(text), type="path", closed="true" if text.startswith(b"(") else "false")


def box(text: bytes) -> dict[str, Any]:
    x1, y1, x2, y2 = _numbers(text)
    return _shape(_POLYGON, (x1, y1, x1, y2, x2, y2, x2, y1, x1, y1), type="box")


def polygon(text: bytes) -> dict[str, Any]:
    ring = _numbers(text)
    return _shape(_POLYGON, ring if ring[:2] == ring[-2:] else ring + ring[:2], type="polygon")


def geography(text: bytes) -> dict[str, Any]:
    """Parse PostGIS's hexadecimal extended WKB into its bytes and its SRID."""
    content = bytes.fromhex(text.decode())
    order = "<" if content[0] else ">"
    has_srid = struct.unpack_from(f"{order}I", content, 1)[0] & _HAS_SRID
    return {"wkb": content, "srid": struct.unpack_from(f"{order}i", content, 5)[0] if has_srid else None}


def geometry(text: bytes) -> dict[str, Any]:
    return geography(text) | {"extensions": None}
