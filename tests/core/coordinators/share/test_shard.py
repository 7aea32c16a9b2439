"""Requests to a share coordinator that are repeated, or meet the state of a deleted group."""

from moldau.core.base.errors import ErrorCode
from moldau.core.coordinators.share.shard import ShareShard
from moldau.core.coordinators.share.state import UNSET, SharePartitionKey
from moldau.core.protocol.messages import initialize_share_group_state as initialize
from moldau.core.protocol.messages import write_share_group_state as write

KEY = SharePartitionKey("g", b"t" * 16, 0)


def test_an_initialization_neither_erases_nor_inherits_the_progress_of_its_epoch():
    shard = ShareShard(100)
    request = initialize.PartitionData(0, 2, UNSET)
    shard.replay(shard.initialize(KEY, request, 0))
    assert shard.initialize(KEY, request, 0) is None
    shard.replay(shard.write(KEY, write.PartitionData(0, 2, 0, 5, 0, []), 0))
    assert shard.initialize(KEY, request, 0).code is ErrorCode.FENCED_STATE_EPOCH
    shard.replay(shard.initialize(KEY, initialize.PartitionData(0, 3, UNSET), 0))
    assert shard.states[KEY].start_offset == UNSET
