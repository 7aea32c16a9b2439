"""Transforms change, route, split or drop records between a connector and its converters.

    def without_test_users(record: Record) -> Record | None:
        return None if record.value["email"].endswith("@example.com") else record

    transforms=real
    transforms.real.type=python:my_module:without_test_users

Subclass `Transform` for one that has settings or state.
"""

from __future__ import annotations

from moldau.connect.transforms.base import Predicate, Record, Transform, TransformFailed

__all__ = ["Predicate", "Record", "Transform", "TransformFailed"]
