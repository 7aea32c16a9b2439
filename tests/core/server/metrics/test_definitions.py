"""The table of metrics is sound, and the documentation shows exactly it."""

from __future__ import annotations

import fnmatch
import re
from pathlib import Path

import moldau
from moldau.core.server.metrics import definitions

PAGE = Path(moldau.__file__).parents[1] / "docs" / "reference" / "metrics.md"


def test_names_are_unique_and_well_formed() -> None:
    found = [metric.name for metric in definitions.ALL]
    assert len(set(found)) == len(found) > 60
    for metric in definitions.ALL:
        assert re.fullmatch(r"[a-z_]+", metric.name)
        assert metric.name.endswith("_total") == (metric.kind == "counter"), metric.name
        assert metric.help.endswith(".")
        assert "\n" not in metric.help


def test_the_reference_shows_the_metrics_of_every_module_that_declares_some() -> None:
    root = Path(moldau.__file__).parents[1]
    declaring = {
        ".".join(path.relative_to(root).with_suffix("").parts)
        for path in root.glob("moldau/**/*.py")
        if re.search(r'\b(gauge|counter|Metric)\(\s*f?"(moldau|kafka)_', path.read_text())
    }
    assert declaring == set(re.findall(r"generated: metrics ([\w.]+)", PAGE.read_text()))


def words(text: str) -> set[str]:
    return set(text.split())


# What dashboards in use ask for, but for the JVM's and the container's own: Strimzi's strimzi-kafka-exporter,
# strimzi-kafka and strimzi-kraft (release 0.50), Grafana's 7589 over kafka_exporter, and those of quotas.
DASHBOARDS = words(
    """
    kafka_broker_info kafka_brokers kafka_topic_partitions kafka_topic_partition_replicas
    kafka_topic_partition_in_sync_replica kafka_topic_partition_under_replicated_partition
    kafka_topic_partition_leader_is_preferred kafka_topic_partition_current_offset
    kafka_topic_partition_oldest_offset kafka_consumergroup_current_offset kafka_consumergroup_lag
    kafka_cluster_partition_atminisr kafka_cluster_partition_underminisr kafka_cluster_partition_replicascount
    kafka_server_replicamanager_leadercount kafka_server_replicamanager_partitioncount
    kafka_server_replicamanager_underreplicatedpartitions
    kafka_controller_kafkacontroller_activecontrollercount kafka_controller_kafkacontroller_offlinepartitionscount
    kafka_controller_controllerstats_uncleanleaderelections_total
    kafka_server_brokertopicmetrics_bytesin_total kafka_server_brokertopicmetrics_bytesout_total
    kafka_server_brokertopicmetrics_messagesin_total kafka_server_brokertopicmetrics_totalproducerequests_total
    kafka_server_brokertopicmetrics_failedproducerequests_total
    kafka_server_brokertopicmetrics_totalfetchrequests_total
    kafka_server_brokertopicmetrics_failedfetchrequests_total
    kafka_network_socketserver_networkprocessoravgidle_percent
    kafka_server_kafkarequesthandlerpool_requesthandleravgidle_percent
    kafka_server_kafkaserver_linux_disk_write_bytes kafka_server_kafkaserver_linux_disk_read_bytes
    kafka_server_socket_server_metrics_connection_count kafka_log_log_size process_open_fds
    kafka_server_raftmetrics_append_records_rate kafka_server_raftmetrics_fetch_records_rate
    kafka_server_raftmetrics_commit_latency_avg kafka_server_raftmetrics_current_state
    kafka_server_raftmetrics_current_leader kafka_server_raftmetrics_current_vote
    kafka_server_raftmetrics_current_epoch kafka_server_raftmetrics_high_watermark
    kafka_server_raftmetrics_log_end_offset kafka_server_raftchannelmetrics_incoming_byte_total
    kafka_server_raftchannelmetrics_outgoing_byte_total kafka_server_raftchannelmetrics_request_total
    kafka_server_raftchannelmetrics_response_total
    kafka_server_quota_byte_rate kafka_server_quota_throttle_time
    """
)


def test_each_metric_of_common_dashboards_is_exported_or_documented_as_missing() -> None:
    (passage,) = re.findall(r"^- \*\*Not exported:\*\*(.*?)^- ", PAGE.read_text(), re.MULTILINE | re.DOTALL)
    documented = {
        name for pattern in re.findall(r"`(kafka_[a-z_*]+)`", passage) for name in fnmatch.filter(DASHBOARDS, pattern)
    }
    assert DASHBOARDS - {metric.name for metric in definitions.ALL} == documented
