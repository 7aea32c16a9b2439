"""AddOffsetsToTxn on the wire."""

from __future__ import annotations

import pytest

from moldau.core.base.errors import ErrorCode
from tests.support.wire.connection import Wire
from tests.support.wire.simple_requests import new_name
from tests.support.wire.transactional_producer import Producer


@pytest.mark.parametrize("version", range(5))
def test_the_offsets_partition_of_the_group_joins_the_transaction(wire: Wire, version: int) -> None:
    me = Producer(wire.call, new_name())
    me.begin()
    assert me.add_group("readers", version=version).error_code == 0
    assert [topic.topic for topic in me.describe().topics] == ["__consumer_offsets"]
    me.id += 1
    assert me.add_group("readers", version=version).error_code == ErrorCode.INVALID_PRODUCER_ID_MAPPING
