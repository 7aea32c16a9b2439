"""Only the records of a captured table that have no key get a fixed partition."""

from moldau.connect.records import SourceRecord
from moldau.connect.runtime.source.keyless_records import with_keyless_in_order


def test_keys_chosen_partitions_and_other_topics_are_left_alone():
    records = [
        SourceRecord("table", b"keyless"),
        SourceRecord("table", b"keyed", b"1"),
        SourceRecord("table", b"placed", partition=2),
        SourceRecord("events", b"keyless"),
    ]
    assert [record.partition for record in with_keyless_in_order(records, {"table"})] == [0, None, 2, None]
