"""AllocateProducerIds, as another broker sends it."""

from __future__ import annotations

from moldau.core.protocol.messages.allocate_producer_ids import AllocateProducerIdsRequest
from moldau.core.server.handlers.allocate_producer_ids import allocate_producer_ids
from tests.support.metadata.handler_context import answer, context, started


def test_a_broker_gets_a_block_of_a_thousand_ids() -> None:
    node = started()
    request = AllocateProducerIdsRequest(1, node.controller.broker_epoch)
    told = answer(node, allocate_producer_ids(context(node), request, 0))
    assert (told.error_code, told.producer_id_len) == (0, 1000)
