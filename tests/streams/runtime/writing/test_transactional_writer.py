"""Records that are written in bulk are counted, rejected and repeated like single ones."""

from unittest.mock import Mock

import pytest
from confluent_kafka import KafkaError, KafkaException

from moldau.streams.runtime.writing.rejected_records import RejectedRecords
from moldau.streams.runtime.writing.transaction_timeout import TransactionTimeout
from moldau.streams.runtime.writing.transactional_writer import TransactionalWriter


def writer_and_produce(rejected):
    connection = Mock()
    writer = TransactionalWriter("app", connection, "id", rejected, TransactionTimeout({}), is_repeatable=True)
    return writer, connection.producer.return_value.produce


@pytest.mark.parametrize("error", [BufferError(), KafkaException(KafkaError(KafkaError.MSG_SIZE_TOO_LARGE))])
def test_a_repeated_transaction_has_the_records_before_a_failed_bulk_write(error):
    writer, produce = writer_and_produce(RejectedRecords())
    produce.side_effect = [None, None, error, None]
    assert writer.write_many("out", [b"k", None, None], [b"1", b"2", b"3"], [5, 6, 7], [4, 0, 4]) == 2
    assert writer.in_transaction
    writer.write("out", None, b"4")
    first, second, _, last = produce.call_args_list
    for _ in range(2):
        produce.reset_mock(side_effect=True)
        writer.repeat_transaction()
        assert produce.call_args_list == [first, second, last]
    assert (writer.counts, writer.take_timestamps()) == ({"out": 3}, {"out": 5})


def test_tombstones_without_timestamps_are_written_like_single_ones():
    writer, produce = writer_and_produce(RejectedRecords())
    assert writer.write_many("changelog", [b"k"], [None], None, [1]) == 1
    writer.write("changelog", b"k", None, None, 1)
    writer.repeat_transaction()
    assert produce.call_args_list == [produce.call_args] * 4


def test_nothing_is_written_in_bulk_after_a_failed_transaction():
    rejected = RejectedRecords()
    rejected.transaction_failed()
    writer, produce = writer_and_produce(rejected)
    assert writer.write_many("out", [None], [b"1"], [5], [-1]) == 0
    produce.assert_not_called()
