"""Closes a consumer that uses its group only for membership."""

from __future__ import annotations

from contextlib import suppress

from confluent_kafka import Consumer, KafkaException


def leave_group(consumer: Consumer) -> None:
    """Close a subscribed consumer whose records are not needed: one of them may be discarded.

    If `close` finds an assignment that was not polled yet, applying it can block forever. confluent-kafka holds the
    GIL meanwhile, so the whole process hangs. Unsubscribing prevents further assignments, and the poll takes the last.
    """
    with suppress(KafkaException):
        consumer.unsubscribe()
        consumer.poll(0)
    consumer.close()
