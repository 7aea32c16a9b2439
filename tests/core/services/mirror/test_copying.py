"""A mirror copies its source's batches unchanged, or says why it cannot. Both clusters are simulated."""

from __future__ import annotations

import logging
from copy import deepcopy
from typing import Any

import pytest

from moldau.client.mirrors.promotion import promote
from moldau.client.mirrors.topic_promotion import TopicsControl
from moldau.core.base.errors import ErrorCode, KafkaError
from moldau.core.metadata.image.metadata_image import ResourceType
from moldau.core.protocol.batch import ProducerSequence, Record, build_batch
from moldau.core.protocol.messages.fetch import FetchResponse
from moldau.core.protocol.messages.metadata import MetadataResponse
from moldau.core.protocol.messages.produce import PartitionProduceData, ProduceRequest, TopicProduceData
from moldau.core.protocol.messages.write_txn_markers import (
    WritableTxnMarker,
    WritableTxnMarkerTopic,
    WriteTxnMarkersRequest,
)
from moldau.core.protocol.mirrors import (
    COPYING,
    FORCED_EPOCH,
    ORPHANED,
    PROMOTING,
    SEALED,
    WAITING,
    MirrorConfig,
)
from tests.support.log.log_rig import stored
from tests.support.virtual_cluster.cluster_simulation import NOW_MS
from tests.support.virtual_cluster.mirror_pair import TOPIC, Pair
from tests.support.virtual_cluster.sites import INTERVAL_MS, SiteControl
from tests.support.virtual_cluster.tiered_simulation import TIERED_SETTINGS

COMPACTED = {"cleanup.policy": "compact"}
TWO_DAYS_MS = 2 * 86_400_000


# -- offsets


def test_the_copy_starts_inside_a_batch_on_all_replicas(pair: Pair, caplog: pytest.LogCaptureFixture) -> None:
    pair.start(sizes=(1, 3))
    pair.write(0, 1, 2)
    pair.write(3, 4, 5)
    pair.source.leader(TOPIC).delete_records(4)
    caplog.clear()
    pair.mirror()
    pair.copy.settle()
    assert [log.start_offset for log in pair.logs()] == [4, 4, 4]
    pair.assert_equal_logs()
    assert not [record.message for record in caplog.records if record.levelno >= logging.WARNING]


@pytest.mark.slow
@pytest.mark.parametrize(("size", "gap"), [(1, 5), (3, 5), (3, 5 << 30)])
def test_gaps_are_not_damage_after_a_crash(pair: Pair, size: int, gap: int, caplog: pytest.LogCaptureFixture) -> None:
    pair.start(COMPACTED, (1, size))
    pair.write(gap, gap + 2)
    pair.write(2 * gap)
    pair.mirror()
    pair.copy.cut_from(pair.source)
    pair.restart(pair.copy)
    assert [(log.damage, log.end_offset) for log in pair.logs()] == [(None, 2 * gap + 1)] * size
    pair.copy.network.heal()
    pair.restart(pair.copy)
    pair.write(3 * gap)
    pair.catch_up()
    pair.copy.settle()
    pair.assert_equal_logs()
    assert not [record.message for record in caplog.records if record.levelno >= logging.ERROR]


def test_a_batch_above_all_size_limits_is_copied(pair: Pair) -> None:
    limits = {"replica.fetch.max.bytes": "100", "replica.fetch.response.max.bytes": "100"}
    pair.start({"max.message.bytes": "100"}, (1, 3), limits)
    pair.write(0, value=bytes(5000))
    pair.mirror({"max.bytes.per.second": "1000"})
    pair.assert_equal_logs()


def test_missed_records_stop_a_copy_that_its_own_retention_has_emptied(pair: Pair) -> None:
    pair.start(settings={"log.retention.check.interval.ms": "500", "log.initial.task.delay.ms": "0"})
    pair.write(0, 1)
    pair.mirror({"topic.configs.local": "retention.ms"})
    pair.copy.alter({"retention.ms": "1"}, ResourceType.TOPIC, TOPIC)
    pair.run(2000)
    assert (pair.logs()[0].size, pair.report().state) == (0, COPYING)
    pair.stop(pair.copy)
    pair.write(2, 3)
    pair.source.leader(TOPIC).delete_records(4)
    pair.restart(pair.copy)
    assert pair.stop_reason() == "offsets 2 to 3 were deleted at the source before they were copied"


def test_missed_records_stop_a_copy_that_has_never_had_a_record(pair: Pair) -> None:
    pair.start()
    pair.write(0, 1)
    pair.source.leader(TOPIC).delete_records(2)
    pair.mirror()
    pair.stop(pair.copy)
    pair.write(2, 3)
    pair.source.leader(TOPIC).delete_records(4)
    pair.restart(pair.copy)
    assert "offsets 2 to 3 were deleted" in pair.stop_reason()


@pytest.mark.slow
def test_a_transient_topic_follows_deletions_and_may_miss_records(pair: Pair) -> None:
    pair.start(sizes=(1, 3))
    pair.write(0, 1)
    pair.mirror({"topics.transient": TOPIC})
    pair.source.leader(TOPIC).delete_records(1)
    pair.copy.wait("the deletion", lambda: all(log.start_offset == 1 for log in pair.logs()))
    pair.stop(pair.copy)
    pair.write(2, 3)
    pair.write(4)
    pair.source.leader(TOPIC).delete_records(4)
    pair.restart(pair.copy)
    pair.catch_up()
    pair.copy.settle()
    pair.assert_equal_logs()


def test_a_tiered_copy_uploads_the_records_of_a_tiered_source(pair: Pair) -> None:
    tiered = {"remote.storage.enable": "true", "local.retention.ms": "1"}
    pair.start(tiered, settings=TIERED_SETTINGS)
    pair.write(0, 1)
    batches = stored(pair.source.leader(TOPIC).log)
    pair.source.wait("the upload", lambda: pair.source.leader(TOPIC).log.start_offset == 2)
    pair.mirror()
    assert stored(pair.logs()[0]) == batches
    pair.copy.alter(tiered, ResourceType.TOPIC, TOPIC)
    pair.write(2)
    pair.copy.wait("the upload", lambda: pair.logs()[0].start_offset == 3)
    assert (pair.logs()[0].earliest_offset, pair.report().state) == (0, COPYING)


# -- stops


def test_missed_tombstones_stop_the_copy_again_after_a_restart(pair: Pair) -> None:
    pair.start(COMPACTED, settings={"replica.fetch.max.bytes": "1"})
    pair.write(0)
    pair.mirror()
    pair.stop(pair.copy)
    pair.write(1)  # copying this record renews the file's modification time
    pair.write(5)
    pair.set_time(NOW_MS + TWO_DAYS_MS)
    for _ in range(2):
        pair.restart(pair.copy)
        assert "deletions may be missing" in pair.stop_reason()
        assert pair.report().copied_offset == 2


def test_a_restart_does_not_stop_the_first_copy_of_old_compacted_records(pair: Pair) -> None:
    pair.start(COMPACTED)
    pair.write(0)
    pair.write(5)
    pair.set_time(NOW_MS + TWO_DAYS_MS)
    pair.copy.mirror(pair.source, {"max.bytes.per.second": "1"})
    pair.copy.wait("one batch", lambda: pair.report().copied_offset == 1)
    pair.restart(pair.copy)
    pair.copy.alter({"max.bytes.per.second": "0"})
    pair.catch_up()


def diverge_within_one_epoch(pair: Pair) -> None:
    """Mirror a record, and then restore the source from an earlier disk snapshot and write other records."""
    pair.stop(pair.source)
    snapshot = deepcopy(pair.machines[1].disk)
    pair.restart(pair.source)
    pair.write(0, value=b"lost")
    pair.mirror()
    pair.stop(pair.copy)
    pair.stop(pair.source)
    pair.machines[1].disk = snapshot
    pair.restart(pair.source)
    pair.write(0)
    pair.write(1)
    pair.restart(pair.copy)


def test_a_source_that_repeats_an_epoch_stops_the_copy(pair: Pair) -> None:
    pair.start()
    diverge_within_one_epoch(pair)
    assert pair.stop_reason() == "the logs have diverged: the source has another record at offset 0"


@pytest.mark.parametrize("kept", [0, 1])
def test_compacting_the_last_copied_batch_is_no_divergence(pair: Pair, kept: int) -> None:
    def compact(response: FetchResponse) -> None:
        for part in (part for topic in response.responses for part in topic.partitions):
            part.records = (part.records or b"").replace(whole, build_batch([Record(kept, NOW_MS, b"key", b"value")]))

    pair.start(COMPACTED)
    pair.write(0, 1)
    pair.mirror()
    (whole,) = stored(pair.logs()[0])
    pair.restart(pair.copy)
    pair.rewrite(FetchResponse, compact)
    pair.write(2)
    pair.catch_up()


@pytest.mark.slow
def test_a_broker_that_misses_a_repair_keeps_no_old_records(pair: Pair) -> None:
    pair.start(sizes=(1, 3))
    diverge_within_one_epoch(pair)
    pair.stop_reason()
    pair.machines[13].stop(power=False)
    pair.run(5000)
    pair.copy.delete_topic(TOPIC)
    pair.run(5000)
    problems = pair.copy.status().problems
    pair.copy.start()
    pair.catch_up()
    pair.copy.settle()
    pair.assert_equal_logs()
    assert "once broker 13 has deleted its old replica" in problems[0].text


def test_a_single_node_copies_a_deleted_topic_again(pair: Pair) -> None:
    pair.start()
    diverge_within_one_epoch(pair)
    pair.stop_reason()
    pair.copy.delete_topic(TOPIC)
    pair.catch_up()
    pair.assert_equal_logs()


def test_an_old_message_format_is_named_in_the_status(pair: Pair) -> None:
    def downgrade(response: FetchResponse) -> None:
        for topic in response.responses:
            topic.partitions[0].records = bytes(11) + b"\x16" + bytes(4) + b"\1" + bytes(17)

    pair.start()
    pair.mirror()
    pair.rewrite(FetchResponse, downgrade)
    pair.run(1000)
    pair.write(0)
    assert pair.report().state == WAITING
    assert "before Kafka 0.11" in pair.report().problem


# -- the source's brokers


@pytest.mark.slow
def test_a_topic_is_orphaned_only_if_no_broker_of_the_source_has_it(pair: Pair) -> None:
    def forget(response: MetadataResponse) -> None:
        for topic in response.topics:
            topic.error_code = ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
            topic.partitions = []

    pair.start(sizes=(3, 1))
    pair.mirror()
    pair.rewrite(MetadataResponse, forget)
    for _ in range(30):
        pair.run(INTERVAL_MS / 5)
        assert pair.report().state != ORPHANED
    pair.write(0)
    pair.catch_up()
    pair.source.delete_topic(TOPIC)
    pair.copy.wait("the deletion", lambda: pair.report().state == ORPHANED)
    assert pair.report().copied_offset == 1


@pytest.mark.slow
def test_an_unreachable_source_broker_does_not_delay_other_partitions(pair: Pair) -> None:
    pair.start(sizes=(3, 1), settings={"replica.socket.timeout.ms": "3000"})
    pair.mirror()
    (other,) = pair.machines[2].broker.replicas.all()
    pair.copy.network.cut.add((1, 11))
    for offset in range(120):
        pair.write(offset, index=other.index)
        assert pair.report(other.index).copied_offset == offset + 1
        pair.run(80)
    assert not any("cannot reach the source" in problem.text for problem in pair.copy.status().problems)


def test_an_idle_partition_resumes_after_its_leader_replica_is_replaced(pair: Pair) -> None:
    pair.start()
    pair.source.create_topic("payments", 1, 1, {})  # keeps the fetch session alive
    pair.mirror()
    pair.run(2 * INTERVAL_MS)
    pair.copy.brokers()[0].replicas.restart_log(pair.copy.leader(TOPIC), 0, lambda _log: None)
    pair.run(2 * INTERVAL_MS)
    assert pair.report().state == COPYING


# -- rate and lag


def test_the_rate_limit_holds_and_the_lag_shows_the_backlog(pair: Pair) -> None:
    pair.start()
    pair.mirror({"max.bytes.per.second": "10000"})
    for offset in range(100):
        pair.write(offset, value=bytes(930))
    pair.run(3000)
    report = pair.report()
    assert 50_000 <= pair.logs()[0].size <= 63_000  # five seconds, one second of credit, and one response
    assert report.lag == 100 - report.copied_offset
    assert 3000 <= report.lag_ms <= 5000 + INTERVAL_MS


def test_an_idle_copy_has_no_lag_until_its_link_is_silent(pair: Pair) -> None:
    pair.start()
    pair.write(0)
    pair.mirror()
    pair.run(5 * INTERVAL_MS)
    assert pair.report().lag_ms == 0
    pair.machines[1].hang(60_000)
    pair.run(3 * INTERVAL_MS)
    assert 3 * INTERVAL_MS <= pair.report().lag_ms <= 5 * INTERVAL_MS


def test_a_lower_high_watermark_in_a_fetch_does_not_hide_the_lag(pair: Pair) -> None:
    def withhold(response: FetchResponse) -> None:
        for topic in response.responses:
            topic.partitions[0].records = b""
            topic.partitions[0].high_watermark = 0

    pair.start()
    pair.mirror()
    pair.rewrite(FetchResponse, withhold)
    pair.run(1000)
    pair.write(0)
    pair.copy.alter({"check": "now"})
    pair.copy.wait("the check", lambda: pair.report().check == "now")
    assert pair.report().lag == 1


# -- writes


@pytest.mark.slow
@pytest.mark.parametrize("configs", [{}, COMPACTED, {"compression.type": "gzip"}])
def test_a_copy_is_read_only_until_its_promotion(pair: Pair, configs: dict[str, str]) -> None:
    def produce_to_copy() -> Any:
        topics = [TopicProduceData(topic_id=leader.topic_id, partition_data=[PartitionProduceData(0, batch)])]
        return pair.copy.ask(11, ProduceRequest(None, -1, 1000, topics)).responses[0].partition_responses[0]

    pair.start(configs)
    producer = ProducerSequence(0, 0, 0)
    pair.write(0, producer=producer)
    pair.mirror()
    leader = pair.copy.leader(TOPIC)
    batch = build_batch([Record(0, NOW_MS, b"key", b"ours")], producer=producer, compression="gzip")
    assert produce_to_copy().error_code == ErrorCode.POLICY_VIOLATION
    assert leader.log.append(batch, leader.leader_epoch, transactional=True).code == ErrorCode.POLICY_VIOLATION
    with pytest.raises(KafkaError, match="read-only until mirror other is promoted"):
        leader.append(batch)  # dead letters are written in this way
    promote(SiteControl(pair.copy), force=False)
    assert produce_to_copy().base_offset == 1


def test_the_declarations_of_a_view_and_of_its_origins_are_copied(pair: Pair) -> None:
    pair.start({"moldau.view": "{}", "moldau.origins": "one,two"})
    pair.mirror()
    assert pair.copy.leader(TOPIC).log.config.view == "{}"
    assert pair.copy.leader(TOPIC).log.config.origins == ("one", "two")


def test_only_a_promotion_aborts_a_copied_transaction(pair: Pair) -> None:
    pair.start()
    pair.write(0, producer=ProducerSequence(7, 0, 0), transactional=True)
    pair.mirror()
    marker = WritableTxnMarker(7, 1, True, [WritableTxnMarkerTopic(TOPIC, [0])], 0)
    pair.copy.ask(11, WriteTxnMarkersRequest([marker]))
    assert pair.report().open_transactions == 1
    promote(SiteControl(pair.copy), force=True)
    assert pair.copy.leader(TOPIC).last_stable_offset == 2


@pytest.mark.slow
def test_a_partition_is_not_sealed_while_too_few_replicas_are_in_sync(pair: Pair) -> None:
    pair.start(sizes=(1, 3), settings={"min.insync.replicas": "3"})
    pair.mirror()
    pair.machines[13].stop(power=False)
    pair.copy.alter({"state": "stopping"})
    pair.run(6000)
    assert (pair.report().state, pair.report().problem) == (WAITING, "too few replicas are in sync here")


def test_an_excluded_topic_is_not_copied_until_it_is_included_again(pair: Pair) -> None:
    pair.start()
    pair.write(0)
    pair.mirror()
    pair.copy.alter({"topics.exclude": TOPIC})
    pair.write(1)
    pair.run(3 * INTERVAL_MS)
    assert (pair.report().is_excluded, pair.report().copied_offset) == (True, 1)
    assert "excluded topics get no further records" in str(pair.copy.status().notes)
    pair.copy.alter({"topics.exclude": ""})
    pair.catch_up()
    pair.assert_equal_logs()
    pair.copy.alter({"topics.exclude": TOPIC})
    pair.write(2)
    assert promote(SiteControl(pair.copy), force=False, quiet_s=0).copied_offsets == {(TOPIC, 0): 2}


@pytest.mark.slow
def test_a_topic_is_promoted_while_another_one_receives_records(pair: Pair) -> None:
    pair.start(sizes=(1, 3))
    pair.source.create_topic("orders", 2, 1, {})
    pair.mirror()

    def keep_writing(pause_ms: float) -> None:
        pair.write(pair.source.leader(TOPIC).log.end_offset)
        pair.run(pause_ms)

    pair.copy.pause = keep_writing
    promote(TopicsControl(SiteControl(pair.copy), MirrorConfig(), "ord.*"), force=False, quiet_s=0.3)
    pair.run(3 * INTERVAL_MS)
    assert pair.copy.leader("orders").log.config.mirror == ""
    assert (list(pair.copy.status().topics), pair.copy.status().troubles) == ([TOPIC], {})
    pair.assert_equal_logs()


@pytest.mark.slow
def test_a_forced_promotion_of_some_topics_survives_a_restart_and_leaves_the_others_alone(pair: Pair) -> None:
    pair.start()
    pair.source.create_topic("orders", 1, 1, {})
    pair.write(0, producer=ProducerSequence(7, 0, 0), transactional=True)
    pair.mirror()
    pair.copy.alter({PROMOTING: TOPIC, "forced": "true"})
    pair.restart(pair.copy)
    pair.copy.wait("both states", lambda: [part.state for part in pair.copy.status().partitions] == [SEALED, COPYING])
    last = promote(TopicsControl(SiteControl(pair.copy), MirrorConfig(), TOPIC), force=True)
    assert [partition.aborted_transactions for partition in last.partitions] == [1]
    promote(SiteControl(pair.copy), force=False, quiet_s=0)
    image = pair.copy.brokers()[0].controller.image
    assert [FORCED_EPOCH in image.config(ResourceType.TOPIC, name) for name in (TOPIC, "orders")] == [True, False]


def test_an_announced_record_that_never_comes_leaves_no_lag(pair: Pair) -> None:
    pair.start()
    pair.write(0)
    pair.mirror()
    (mirror,) = pair.copy.brokers()[0].mirrors.running.values()
    mirror.records.partitions[0].note_source_offset(2)  # as an unfinished selection of schemas does
    pair.run(15_000)
    assert (pair.report().lag, pair.report().lag_ms) == (0, 0)
