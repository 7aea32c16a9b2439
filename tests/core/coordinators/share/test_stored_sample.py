"""Version 0 of the records of share groups. Later releases must read these bytes: add samples, but never edit them."""

import pytest

from moldau.core.coordinators.group.share.group import ShareGroup, parse, partitions_of
from moldau.core.coordinators.shard import CoordinatorRecord, encode_record
from moldau.core.coordinators.share.shard import ShareShard, ShareState
from moldau.core.coordinators.share.state import ACKNOWLEDGED, AVAILABLE
from moldau.core.offline.record_decoders import decoder_for
from moldau.core.protocol.batch import Record, RecordBatch, build_batch

TOPIC_ID = b"\x01" * 16
ID = TOPIC_ID.hex()


def record(key, value):
    return CoordinatorRecord(bytes.fromhex(key), bytes.fromhex(value))


# The group "g" with the member "m", on partition 2 of the topic "t".
GROUP = {
    "ShareGroupMemberMetadata": record("000a 000167 00016d", "0000 00 0263 0268 02 0274 00"),
    "ShareGroupMetadata": record("000b 000167", "0000 00000003 0000000000000007 00"),
    "ShareGroupTargetAssignmentMetadata": record("000c 000167", "0000 00000003 01 00 08 00000000000003e8"),
    "ShareGroupTargetAssignmentMember": record("000d 000167 00016d", f"0000 02 {ID} 02 00000002 00 00"),
    "ShareGroupCurrentMemberAssignment": record(
        "000e 000167 00016d", f"0000 00000003 00000002 00 02 {ID} 02 00000002 00 00"
    ),
    "ShareGroupStatePartitionMetadata": record("000f 000167", f"0000 01 02 {ID} 0274 02 00000002 00 01 00"),
}
STATE = {
    "ShareSnapshot": record(
        f"0000 000167 {ID} 00000002",
        "0000 00000001 00000003 00000004 0000000000000005 00000000000003e8 00000000000003e8"
        " 02 0000000000000005 0000000000000007 00 0001 00 01 00 04 00000000",
    ),
    "ShareUpdate": record(
        f"0001 000167 {ID} 00000002",
        "0000 00000001 00000004 0000000000000006 02 0000000000000008 0000000000000009 02 0001 00 01 00 04 00000002",
    ),
}


def test_a_stored_group_is_read():
    group = ShareGroup("g")
    for stored in GROUP.values():
        group.apply(*parse(stored))
        assert encode_record(*parse(stored)) == stored
    assert (group.metadata.epoch, group.target.assignment_timestamp) == (3, 1000)
    assert group.members["m"].subscribed_topic_names == ["t"]
    assert group.initialized == partitions_of(group.assignment_of("m").assigned_partitions) == {TOPIC_ID: {2}}


def test_a_stored_snapshot_and_its_update_are_read():
    shard = ShareShard(500)
    for stored in STATE.values():
        shard.replay(stored)
    ranges = [(6, 7, AVAILABLE, 1), (8, 9, ACKNOWLEDGED, 1)]
    assert shard.states == {
        ("g", TOPIC_ID, 2): ShareState(
            snapshot_epoch=1, state_epoch=3, leader_epoch=4, start_offset=6, complete_count=2, ranges=ranges, updates=1
        )
    }


def test_the_stored_epoch_of_the_log_is_read():
    # The tagged fields 10000 and 10001: the leader epoch 4, which starts at offset 3.
    update = "0000 00000001 00000004 000000000000000b 01 03 00 04 00000000 904e 04 00000004 914e 08 0000000000000003"
    shard = ShareShard(500)
    for stored in (*STATE.values(), STATE["ShareUpdate"]._replace(value=bytes.fromhex(update))):
        shard.replay(stored)
    assert shard.states["g", TOPIC_ID, 2].log_epoch == (4, 3)


@pytest.mark.parametrize(("topic", "records"), [("__consumer_offsets", GROUP), ("__share_group_state", STATE)])
def test_the_dump_decodes_every_record(topic, records):
    def dump(key, value):
        batch = RecordBatch(build_batch([Record(offset=0, timestamp=1, key=key, value=value, headers=())]))
        return decoder_for(f"/data/{topic}-0/0.log")(batch, *batch.records())

    for name, stored in records.items():
        key, value = dump(*stored)
        assert (key["type"], key["group_id"], type(value)) == (name, "g", dict)
        assert dump(stored.key, None) == (key, None)
        assert dump(stored.key, b"\0\0?")[1] == "\0\0?"
    assert dump(b"?", b"v") == ("?", "v")
