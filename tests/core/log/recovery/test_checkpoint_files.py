"""The small text files, byte for byte as Kafka has them."""

from __future__ import annotations

import pytest

from moldau.core.base.errors import CorruptData
from moldau.core.base.ids import ZERO_UUID, uuid_text
from moldau.core.log.recovery import checkpoint_files
from moldau.core.log.recovery.checkpoint_files import MetaProperties
from tests.support.faults.memory_files import MemoryFiles

ID = bytes(range(16))


def test_offset_checkpoints_round_trip_in_the_kafka_format() -> None:
    offsets = {("orders", 0): 4711, ("a.b", 12): 0}
    content = checkpoint_files.encode_offsets(offsets)
    assert content == b"0\n2\norders 0 4711\na.b 12 0\n"
    assert checkpoint_files.decode_offsets(content) == offsets
    assert checkpoint_files.decode_offsets(checkpoint_files.encode_offsets({})) == {}


@pytest.mark.parametrize(
    "content",
    [b"", b"0", b"x\n0\n", b"1\n0\n", b"0\n2\norders 0 1\n", b"0\n1\norders 0\n", b"0\n1\na b c\n", b"\xff\n0\n"],
)
def test_a_damaged_offset_checkpoint_raises_corrupt_data(content: bytes) -> None:
    with pytest.raises(CorruptData):
        checkpoint_files.decode_offsets(content)


def test_epoch_checkpoints_round_trip_in_the_kafka_format() -> None:
    assert checkpoint_files.encode_epochs([(0, 0), (3, 17)]) == b"0\n2\n0 0\n3 17\n"
    assert checkpoint_files.decode_epochs(b"0\n2\n0 0\n3 17\n") == [(0, 0), (3, 17)]
    with pytest.raises(CorruptData):
        checkpoint_files.decode_epochs(b"0\n1\n3\n")


def test_partition_metadata_round_trips_and_rejects_damage() -> None:
    content = checkpoint_files.encode_partition_metadata(ID)
    assert content == b"version: 0\ntopic_id: AAECAwQFBgcICQoLDA0ODw"
    assert checkpoint_files.decode_partition_metadata(content) == ID
    for broken in (b"", b"version: 1\ntopic_id: AAECAwQFBgcICQoLDA0ODw", b"version: 0\ntopic_id: short"):
        with pytest.raises(CorruptData):
            checkpoint_files.decode_partition_metadata(broken)


def test_meta_properties_round_trip_in_the_kafka_format() -> None:
    meta = MetaProperties("some-cluster", 3, ID)
    content = checkpoint_files.encode_meta_properties(meta)
    assert content.decode().splitlines() == [
        "#",
        "cluster.id=some-cluster",
        f"directory.id={uuid_text(ID)}",
        "node.id=3",
        "version=1",
    ]
    assert checkpoint_files.decode_meta_properties(content) == meta


def test_meta_properties_of_a_kafka_with_zookeeper_say_what_to_do() -> None:
    with pytest.raises(CorruptData, match="migrate it to KRaft"):
        checkpoint_files.decode_meta_properties(b"version=0\nbroker.id=0\ncluster.id=a\n")


def test_meta_properties_written_by_java_are_parsed() -> None:
    content = b"#\n#Tue Nov 24 15:26:55 UTC 2026\ncluster.id=abc\\=\nnode.id=1\nversion=1\n"
    assert checkpoint_files.decode_meta_properties(content) == MetaProperties("abc=", 1, ZERO_UUID)
    for broken in (b"", b"version=0\ncluster.id=a\nnode.id=1\n", b"version=1\ncluster.id=a\nnode.id=x\n"):
        with pytest.raises(CorruptData):
            checkpoint_files.decode_meta_properties(broken)


def test_the_clean_shutdown_file_gives_its_epoch_or_minus_one() -> None:
    assert checkpoint_files.encode_clean_shutdown(17) == b'{"version":0,"brokerEpoch":17}'
    assert checkpoint_files.decode_clean_shutdown(checkpoint_files.encode_clean_shutdown(17)) == 17
    for content in (b"", b"[]", b"{}", b'{"brokerEpoch":"x"}'):
        assert checkpoint_files.decode_clean_shutdown(content) == -1


def test_an_unsynced_replacement_is_undone_by_a_crash() -> None:
    files = MemoryFiles()
    files.write_file("/file", b"old and longer")
    checkpoint_files.replace_unsynced(files, "/file", b"new")
    assert files.read_file("/file") == b"new"
    files.crash()
    assert files.read_file("/file") == b"old and longer"
