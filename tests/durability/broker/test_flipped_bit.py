"""A bit that flips on the disk in a closed segment: detected at its first reading, never served, said in the log."""

from __future__ import annotations

from pathlib import Path

import pytest
from confluent_kafka import Consumer, KafkaException, TopicPartition

from tests.support.brokers.in_process import InProcessBroker
from tests.support.clients.producing import ProducerRecord, produce
from tests.support.wire.topic_admin import make_topic

pytestmark = pytest.mark.slow

RECORDS = 4000
VALUE = 1500


def write_numbered_records(bootstrap: str, topic: str) -> None:
    records = (ProducerRecord(b"%06d" % number + b"x" * VALUE, partition=0) for number in range(RECORDS))
    produce(bootstrap, topic, records, settings={"linger.ms": 5, "batch.num.messages": 100})


def read(bootstrap: str, topic: str, start: int) -> tuple[list[bytes], str]:
    """Values from an offset on, until the end or an error; and the error."""
    consumer = Consumer(
        {"bootstrap.servers": bootstrap, "group.id": "g", "enable.auto.commit": False, "check.crcs": True}
    )
    consumer.assign([TopicPartition(topic, 0, start)])
    values: list[bytes] = []
    try:
        while not values or int(values[-1][:6]) < RECORDS - 1:
            message = consumer.poll(60)
            assert message is not None, "neither a record nor an error"
            error = message.error()
            if error is not None:
                return values, str(error.name())
            value = message.value()
            assert value is not None
            values.append(value)
    except KafkaException as error:
        return values, str(error.args[0].name())
    finally:
        consumer.close()
    return values, ""


@pytest.mark.parametrize("where", ["records", "offset"])
def test_a_flipped_bit_in_a_closed_segment_is_reported_and_not_served(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, where: str
) -> None:
    """In the middle of a batch's records, or in its offset, which no checksum covers."""
    with InProcessBroker(tmp_path) as broker:
        bootstrap = f"{broker.host}:{broker.port}"
        make_topic(bootstrap, "t", configs={"segment.bytes": "1048576"})
        write_numbered_records(bootstrap, "t")
    segments = sorted((tmp_path / "t-0").glob("*.log"))
    assert len(segments) > 3
    victim = segments[1]
    following = int(segments[2].stem)
    content = bytearray(victim.read_bytes())
    second = int.from_bytes(content[8:12], "big") + 12  # where its second batch begins
    content[second + (300 if where == "records" else 6)] ^= 0x10
    victim.write_bytes(content)
    with InProcessBroker(tmp_path) as broker:
        bootstrap = f"{broker.host}:{broker.port}"
        values, error = read(bootstrap, "t", 0)
        assert [int(value[:6]) for value in values] == list(range(len(values))), "only what was written, in order"
        assert int(victim.stem) < len(values) < following
        assert error == "INVALID_MSG"
        rest, error = read(bootstrap, "t", following)
        assert (len(rest), error) == (RECORDS - following, ""), "other segments are served"
        assert f"{victim.name}: at byte {second}" in caplog.text
