"""What `consume` reads, from where, until when."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest
from confluent_kafka import KafkaError, KafkaException

from moldau.cli.common.errors import CliError, Exit
from moldau.cli.records.record_reader import CliConsumer
from moldau.client.diagnostics import connectivity
from moldau.client.errors import AdvertisedUnreachable, LogDirUnwritable, NotFound
from tests.support.cli.fake_client import FakeConnection, FakeConsumer, FakeMessage, FakeTopic, fake_connection


def topic(*sizes: int) -> FakeTopic:
    made = FakeTopic()
    for partition, size in enumerate(sizes):
        made.partitions[partition] = []
        for number in range(size):
            made.add(partition, b"%d-%d" % (partition, number), timestamp=1000 * number)
    return made


def read(connection: FakeConnection, **given: Any) -> list[bytes | None]:
    options: dict[str, Any] = {"start": "start", "stop": True, "count": None, "group": None, "partitions": ()}
    keep = given.pop("keep", None)
    values: list[bytes | None] = []
    with CliConsumer(connection, ["topic"], **{**options, **given}) as reader:
        reader.keep = keep
        for batch in reader.batches():
            values += [message.value() for message in batch]
            reader.store_offsets()
    assert connection.consumers[0].closed
    return values


def test_exit_stops_at_the_end_offsets_from_the_start() -> None:
    held = topic(3, 0, 2)
    late = iter(range(1000))
    connection = fake_connection(held, grow=lambda: held.add(0, b"late %d" % next(late)))
    assert sorted(read(connection)) == [b"0-0", b"0-1", b"0-2", b"2-0", b"2-1"]  # type: ignore[type-var]


def test_filtered_records_do_not_count_towards_the_limit() -> None:
    held = topic(6)
    kept = {"keep": lambda message: message.value() in (b"0-2", b"0-4", b"0-5")}
    assert read(fake_connection(held), **kept) == [b"0-2", b"0-4", b"0-5"]
    assert read(fake_connection(held), count=2, **kept) == [b"0-2", b"0-4"]


def test_filtered_records_are_still_committed() -> None:
    connection = fake_connection(topic(3))
    assert read(connection, group="g", keep=lambda _: False) == []
    assert {(at.partition, at.offset) for at in connection.consumers[0].stored} == {(0, 3)}


def test_an_empty_topic_ends_the_read_at_once() -> None:
    assert read(fake_connection(topic(0, 0))) == []


@pytest.mark.parametrize(
    ("start", "expected"),
    [
        ("-1", [b"0-3", b"1-1"]),
        ("-3", [b"0-1", b"0-2", b"0-3", b"1-0", b"1-1"]),
        ("2", [b"0-2", b"0-3"]),
        ("end", []),
        ("@2000", [b"0-2", b"0-3"]),
        ("@99000", []),
    ],
)
def test_reading_begins_at_the_requested_offset_or_time(start: str, expected: list[bytes]) -> None:
    assert read(fake_connection(topic(4, 2)), start=start) == expected


def test_reading_stops_at_the_count() -> None:
    assert read(fake_connection(topic(5)), count=3, stop=False) == [b"0-0", b"0-1", b"0-2"]
    assert read(fake_connection(topic(2)), count=9) == [b"0-0", b"0-1"]


def test_partitions_may_be_chosen() -> None:
    assert read(fake_connection(topic(1, 1, 1)), partitions=(1,)) == [b"1-0"]
    with pytest.raises(NotFound, match="no partition 7, only 0 to 2"):
        read(fake_connection(topic(1, 1, 1)), partitions=(7,))


def test_a_group_stores_what_was_written_out() -> None:
    connection = fake_connection(topic(3, 1))
    assert len(read(connection, group="g")) == 4
    consumer = connection.consumers[0]
    assert consumer.settings["group.id"] == "g"
    assert consumer.settings["enable.auto.offset.store"] is False
    assert {(at.partition, at.offset) for at in consumer.stored} == {(0, 3), (1, 1)}


def test_a_group_has_read_the_markers_behind_the_last_record_too() -> None:
    held = topic(2, 0)
    held.add_marker(0)
    held.add_marker(1)
    connection = fake_connection(held)
    assert read(connection, group="g") == [b"0-0", b"0-1"]
    stored = {at.partition: at.offset for at in connection.consumers[0].stored}
    assert stored == {0: 3, 1: 1}


def test_records_after_the_end_are_neither_shown_nor_committed() -> None:
    held = topic(2)
    late = iter([b"late", b"later"])

    def grow() -> None:
        for value in late:
            held.add(0, value)
            held.add_marker(0)

    connection = fake_connection(held, grow=grow)
    assert read(connection, group="g") == [b"0-0", b"0-1"]
    assert connection.consumers[0].stored[-1].offset == 2


@pytest.mark.parametrize("stop", [True, False])
def test_a_group_reads_each_record_once_across_a_rebalance(stop: bool) -> None:
    """The first record of the batch was taken from a partition that another member had when the batch was complete."""
    connection = fake_connection(topic(4, 3))

    def rebalance_once() -> None:
        connection.consumers[0].rebalance = not connection.consumers[0].stored and next(first, False)

    first = iter([True])
    object.__setattr__(connection, "grow", rebalance_once)
    found = read(connection, group="g", stop=stop, count=None if stop else 7)
    assert sorted(found) == [b"0-0", b"0-1", b"0-2", b"0-3", b"1-0", b"1-1", b"1-2"]  # type: ignore[type-var]


def test_no_offsets_are_stored_for_revoked_partitions() -> None:
    connection = fake_connection(topic(2))
    with CliConsumer(connection, ["topic"], start="start", stop=True, count=None, group="g", partitions=()) as reader:
        assert len(next(reader.batches())) == 2
        connection.consumers[0].assign([])
        reader.store_offsets()
    assert connection.consumers[0].stored == []


@pytest.mark.parametrize("code", [KafkaError.GROUP_AUTHORIZATION_FAILED, KafkaError.COORDINATOR_NOT_AVAILABLE])
def test_a_reader_without_a_group_ignores_coordinator_errors(code: int) -> None:
    held = topic(1)
    held.partitions[0].append(FakeMessage(None, topic=None, partition=-1, offset=-1, error=KafkaError(code)))
    held.add(0, b"last")
    assert read(fake_connection(held)) == [b"0-0", b"last"]


def test_a_member_is_refused_without_a_right_to_its_group() -> None:
    held = topic(1)
    error = KafkaError(KafkaError.GROUP_AUTHORIZATION_FAILED)
    held.partitions[0].append(FakeMessage(None, topic=None, partition=-1, offset=-1, error=error))
    with pytest.raises(KafkaException):
        read(fake_connection(held), group="g")


def test_an_exceeded_poll_interval_is_only_a_warning(capsys: pytest.CaptureFixture[str]) -> None:
    held = topic(1)
    error = KafkaError(KafkaError._MAX_POLL_EXCEEDED, "too long")
    held.partitions[0].append(FakeMessage(None, topic=None, partition=-1, offset=-1, error=error))
    held.add(0, b"last")
    assert read(fake_connection(held), group="g") == [b"0-0", b"last"]
    assert capsys.readouterr().err == "warning: too long\n"


@pytest.mark.parametrize(
    ("cause", "ends"), [(LogDirUnwritable("full"), False), (AdvertisedUnreachable("nobody is there"), True)]
)
def test_only_a_cause_that_prevents_reading_ends_the_read(
    cause: Exception, ends: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(connectivity, "find_lasting_cause", lambda _connection: cause)
    held = topic(1)
    connection = fake_connection(held)
    with CliConsumer(connection, ["topic"], start="end", stop=False, count=1, group=None, partitions=()) as reader:
        consumer = connection.consumers[0]
        polls = iter([lambda _timeout: None, consumer.poll])  # the first one brings nothing
        monkeypatch.setattr(consumer, "poll", lambda timeout: next(polls)(timeout))
        consumer.settings["error_cb"](KafkaError(KafkaError._TRANSPORT))
        held.add(0, b"after the error")
        if ends:
            with pytest.raises(AdvertisedUnreachable):
                next(reader.batches())
        else:
            assert [record.value() for record in next(reader.batches())] == [b"after the error"]


def test_an_end_offset_that_is_never_reached_times_out(monkeypatch: pytest.MonkeyPatch) -> None:
    connection = fake_connection(topic(1))
    object.__setattr__(connection, "timeout_s", 0.0)
    with CliConsumer(connection, ["topic"], start="start", stop=True, count=None, group=None, partitions=()) as reader:
        monkeypatch.setattr(connection.consumers[0], "poll", lambda _timeout: None)
        with pytest.raises(CliError, match="topic-0 has more records"):
            next(reader.batches())


def test_without_a_group_nothing_is_stored() -> None:
    connection = fake_connection(topic(1))
    read(connection)
    assert connection.consumers[0].stored == []
    assert connection.consumers[0].settings["enable.auto.commit"] is False


def test_a_group_without_a_commit_begins_at_the_given_start() -> None:
    connection = fake_connection(topic(1))
    read(connection, group="g", start="end")
    assert connection.consumers[0].settings["auto.offset.reset"] == "latest"


@pytest.mark.parametrize(
    "given", [{"start": "5"}, {"start": "-5"}, {"start": "@5"}, {"partitions": (0,)}, {"group": ""}]
)
def test_a_group_rejects_explicit_offsets_and_partitions(given: dict[str, Any]) -> None:
    with pytest.raises(CliError) as error:
        CliConsumer(
            fake_connection(topic(1)),
            ["topic"],
            **{"start": "start", "stop": True, "count": None, "partitions": (), "group": "g", **given},
        )
    assert error.value.code is Exit.USAGE


def test_an_invalid_start_is_a_usage_error() -> None:
    with pytest.raises(CliError) as error:
        read(fake_connection(topic(1)), start="yesterday")
    assert error.value.code is Exit.USAGE


def test_a_missing_topic_raises_not_found() -> None:
    connection = fake_connection(FakeTopic(name="other"))
    with pytest.raises(NotFound, match="topic topic does not exist"):
        read(connection)


def test_a_partition_without_a_leader_is_named(monkeypatch: pytest.MonkeyPatch) -> None:
    def unknown(*_: Any, **__: Any) -> None:
        raise KafkaException(KafkaError(KafkaError._UNKNOWN_PARTITION))

    def listed(*_: Any, **__: Any) -> Any:
        parts = {0: SimpleNamespace(leader=-1)}
        return SimpleNamespace(topics={"topic": SimpleNamespace(error=None, partitions=parts)})

    monkeypatch.setattr(FakeConsumer, "get_watermark_offsets", unknown)
    monkeypatch.setattr(FakeConsumer, "list_topics", listed)
    with pytest.raises(CliError, match="partition 0 of topic topic has no leader") as refused:
        read(fake_connection(topic(1)))
    assert refused.value.code is Exit.TIMEOUT


def test_a_partition_error_is_raised() -> None:
    held = topic(1)
    held.partitions[0].append(
        FakeMessage(None, partition=0, offset=1, error=KafkaError(KafkaError.TOPIC_AUTHORIZATION_FAILED))
    )
    with pytest.raises(KafkaException):
        read(fake_connection(held))
