"""Finds where a chain of transforms repeats data within a record."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from moldau.connect.part_copies import PartCopy
from moldau.connect.transforms.step import Step
from moldau.core.protocol.derivations import ALL_HEADERS, KEY, MARK, NESTED, VALUE


def copies_after(steps: Iterable[Step], given: Iterable[PartCopy]) -> set[PartCopy]:
    """Return the copies in the records that leave the steps. `given` are those in the records that enter them.

    Predicates are ignored, so each step counts for all records.
    """
    copies = set(given)
    for step in steps:
        if step.transform.moves_fields:
            # A mask names a field by its final path, which is now unknown. So any field may be the copied one.
            copies = {copy if copy.source.startswith(MARK) else _from_any_field(copy) for copy in copies}
        copies.update(_copies_of(step))
    return copies


def _from_any_field(copy: PartCopy) -> PartCopy:
    return copy._replace(source=VALUE) if copy.part.startswith(MARK) else copy


def _copies_of(step: Step) -> Iterator[PartCopy]:
    transform = step.transform
    yield from transform.part_copies
    for field, inputs in transform.inputs.items():
        yield from (PartCopy(field, name + NESTED) for name in inputs)
    for old, new in transform.old_and_new_names:  # older records and other parts of the record may have the old name
        yield from (PartCopy(new, old), PartCopy(old, new))
    if step.is_user_code:  # it may put anything into the key and the headers
        yield from (PartCopy(KEY, VALUE), PartCopy(ALL_HEADERS, VALUE), PartCopy(ALL_HEADERS, KEY))
