"""Encodes and decodes the records of `__transaction_state`.

key    | int16 type 0 | transactional id |
value  | int16 version | TransactionLogValue |

Values are written in version 1, and versions 0 and 1 can be read. A null value means that the id has expired.
"""

from __future__ import annotations

from moldau.core.base.errors import CorruptData
from moldau.core.coordinators.shard import CoordinatorRecord, decode_value, encode_record, leading_int16
from moldau.core.coordinators.transaction.state_machine import TransactionMetadata
from moldau.core.coordinators.transaction.states import TransactionState
from moldau.core.protocol import codec
from moldau.core.protocol.stored.transactions import PartitionsSchema, TransactionLogKey, TransactionLogValue

KEY_TYPE = 0
VALUE_VERSION = 1


def record(transactional_id: str, transaction: TransactionMetadata | None) -> CoordinatorRecord:
    """Return the record for a transactional id, or its tombstone if `transaction` is None."""
    value = None if transaction is None else _value(transaction)
    return encode_record(TransactionLogKey(transactional_id), value, VALUE_VERSION)


def _value(transaction: TransactionMetadata) -> TransactionLogValue:
    """Convert a transaction's metadata to a record value."""
    topics: dict[str, list[int]] = {}
    for topic, partition in transaction.partitions:
        topics.setdefault(topic, []).append(partition)
    # Kafka writes null in the Empty state, and an empty list after a completed transaction.
    partitions = [PartitionsSchema(topic, sorted(topics[topic])) for topic in sorted(topics)]
    return TransactionLogValue(
        producer_id=transaction.producer_id,
        previous_producer_id=transaction.previous_producer_id,
        next_producer_id=transaction.next_producer_id,
        producer_epoch=transaction.epoch,
        transaction_timeout_ms=transaction.timeout_ms,
        transaction_status=transaction.state,
        transaction_partitions=None if transaction.state is TransactionState.EMPTY else partitions,
        transaction_last_update_timestamp_ms=transaction.update_ms,
        transaction_start_timestamp_ms=transaction.start_ms,
        client_transaction_version=transaction.version,
    )


def parse_key(key: bytes) -> str | None:
    """Return the transactional id in a record key, or None for a key of another type.

    Raise CorruptData if the key is damaged.
    """
    if leading_int16(key) != KEY_TYPE:
        return None
    transactional_id: str = codec.decoder(TransactionLogKey, 0)(key, 2, len(key))[0].transactional_id
    return transactional_id


def parse_value(value: bytes) -> TransactionMetadata:
    """Decode a transaction's metadata from a record value. Raise CorruptData if it is damaged."""
    message = decode_value(TransactionLogValue, value, VALUE_VERSION)
    if message.transaction_status not in TransactionState.__members__.values():
        raise CorruptData(f"unknown transaction state {message.transaction_status}")
    return TransactionMetadata(
        producer_id=message.producer_id,
        epoch=message.producer_epoch,
        previous_producer_id=message.previous_producer_id,
        next_producer_id=message.next_producer_id,
        timeout_ms=message.transaction_timeout_ms,
        state=TransactionState(message.transaction_status),
        partitions=frozenset(
            (topic.topic, index) for topic in message.transaction_partitions or () for index in topic.partition_ids
        ),
        start_ms=message.transaction_start_timestamp_ms,
        update_ms=message.transaction_last_update_timestamp_ms,
        version=message.client_transaction_version,
    )
