"""Which responses to the look-up of a client's newest batch count as a loss of records."""

import asyncio
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from moldau.core.base.errors import ErrorCode, KafkaError
from moldau.eventstore.logs.loss_watch import LossWatch


def losses_after(error: ErrorCode, log_start: int) -> int:
    """Return the losses of a client that has read offset 7, whose fetch now fails with `error`."""
    topic = AsyncMock(interruptions=1)
    topic.fetch.side_effect = KafkaError(error)
    topic.start.return_value = log_start
    watch = LossWatch(topic)
    watch.read(0, [SimpleNamespace(base_offset=7, base_timestamp=1000)])
    asyncio.run(watch.verify([0]))
    return watch.losses


@pytest.mark.parametrize(("log_start", "losses"), [(0, 1), (7, 1), (8, 0)])
def test_a_batch_after_the_log_end_is_lost_and_one_before_the_log_start_is_not(log_start: int, losses: int) -> None:
    assert losses_after(ErrorCode.OFFSET_OUT_OF_RANGE, log_start) == losses


def test_another_error_is_raised() -> None:
    with pytest.raises(KafkaError):
        losses_after(ErrorCode.TOPIC_AUTHORIZATION_FAILED, 0)
