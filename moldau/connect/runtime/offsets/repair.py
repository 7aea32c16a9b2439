"""Moves the offsets of a stopped connector, so that it can continue after its topics have lost records."""

from __future__ import annotations

from collections import Counter
from contextlib import suppress
from functools import partial
from typing import Literal

from confluent_kafka import KafkaException

from moldau.client.admin.admin_client import Admin
from moldau.client.config import Connection
from moldau.connect.connector import SourceConnector, stop_unstarted
from moldau.connect.fingerprinting import FingerprintingSink
from moldau.connect.origins import Origins
from moldau.connect.records import Offsets, TopicPartition
from moldau.connect.runtime.config import ConnectorConfig, SinkSettings
from moldau.connect.runtime.offsets.offset_admin import alter_offsets
from moldau.connect.runtime.offsets.offset_store import SourceOffsetStore
from moldau.connect.runtime.offsets.offsets_topic import offsets_topic
from moldau.connect.runtime.routing import TopicRoutes
from moldau.connect.runtime.sink.offset_check import SinkHistoryCheck, listed_offsets, rebuild_advice
from moldau.connect.runtime.sink.sink_task import group_of, with_sink_login
from moldau.connect.runtime.sink.topic_ids import SinkTopicIds, require_new_topic
from moldau.connect.runtime.source.stored_stop import rewound_positions
from moldau.connect.runtime.worker_settings import WorkerSettings
from moldau.core.base.errors import ConfigError, MoldauError

RepairMode = Literal["reread", "accept-loss", "rebuild"]

_NOT_NEEDED = "needs no repair"
# With these values, a built-in source skips its existing input when it starts anew.
_SKIPPING = {"read.from": ["end"], "timestamp.initial": ["-1"], "snapshot.mode": ["no_data", "never", "recovery"]}


def repair(config: ConnectorConfig, settings: WorkerSettings, connection: Connection, mode: RepairMode) -> str:
    """Repair a stopped connector. Return a sentence about what the connector does next.

    Raise ConfigError if the mode does not fit the connector. Nothing is changed then.
    """
    connector = config.make()
    try:
        outcome = _NOT_NEEDED
        if isinstance(connector, FingerprintingSink):
            outcome = _repair_sink(connector, config, with_sink_login(connection, config), mode)
        elif mode == "rebuild":
            raise ConfigError("only a SQL sink can rebuild its target; omit --rebuild")
        elif isinstance(connector, SourceConnector) and connector.can_reread_input:
            outcome = _repair_source(connector, config, settings, connection, mode)
        return f"{config.name} {outcome}"
    finally:
        stop_unstarted(connector)


def _repair_source(
    source: SourceConnector, config: ConnectorConfig, settings: WorkerSettings, connection: Connection, mode: RepairMode
) -> str:
    """Repair a source after a data loss, by storing its offsets again. Return what the source will do next.

    The offsets are rewound, or stay unchanged in the mode `accept-loss`. Either way, they are written to the offsets
    topic in the current leader epoch. At its next start, the source sees from this epoch that it was repaired.
    """
    topic = offsets_topic(connection, settings, config.instance)
    stored = SourceOffsetStore(config.instance)
    if Admin(connection).has_topic(topic):
        stored.load(connection, topic)
    changes = rewound_positions(source, stored.positions)
    # A capture connector takes a new snapshot even if the cluster shows no loss, because only its database can show
    # whether changes were lost.
    takes_snapshot = mode == "reread" and any(position for _, position in changes)
    if not (takes_snapshot or stored.predates_forced_promotion(connection, topic)):
        return _NOT_NEEDED
    outcome = "takes a new snapshot" if takes_snapshot else "reads all its input again, so its topics get duplicates"
    if mode == "accept-loss":
        changes = list(stored.positions)
        outcome = "continues at its stored offsets, so its topics may lack records"
    elif name := next((name for name, values in _SKIPPING.items() if str(source.settings.get(name)) in values), None):
        raise ConfigError(
            f"with {name}={source.settings[name]}, {config.name} would not read its existing input. Remove that "
            "setting and repeat the repair. To go on without the lost records, add --accept-loss or reset the offsets"
        )
    alter_offsets(config, settings, connection, [(dict(key), None if at is None else dict(at)) for key, at in changes])
    return outcome


def _repair_sink(sink: FingerprintingSink, config: ConnectorConfig, connection: Connection, mode: RepairMode) -> str:
    """Repair a sink whose topics have lost records, by rewinding its offsets. Return what the sink will do next."""
    assert isinstance(config.common, SinkSettings)
    cluster = Admin(connection)
    is_read = config.common.topic_filter()
    topics = [topic for topic in cluster.topics() if is_read(topic.name)]
    places = [TopicPartition(topic.name, number) for topic in topics for number in range(len(topic.partitions))]
    routes = TopicRoutes(config.make_chain())
    sink.origins = Origins(routes.route)
    watch = SinkTopicIds(cluster)
    watch.assign({topic.name for topic in topics})
    sink.topic_ids = watch.ids
    sink.require_new_topic = partial(require_new_topic, cluster, config.name)
    sink.start()
    if mode == "rebuild":
        if not routes.is_exact:
            raise ConfigError(
                "cannot tell which tables to rebuild, because the transforms may choose other tables for some "
                "records. Empty the sink's tables yourself, and reset its offsets"
            )
        earliest = cluster.required_offsets(places, latest=False)
        return _rebuild(sink, cluster, {place: earliest[place] for place in places})
    read_committed = {**connection.settings, **config.client}.get("isolation.level") != "read_uncommitted"
    history = SinkHistoryCheck(connection, group_of(config.name), Counter(), read_committed=read_committed)
    if not (lost := history.lost_offsets(sink, sink.open(places))):
        return _NOT_NEEDED
    offsets = history.restart_offsets(lost)
    if mode != "accept-loss" and sink.needs_rebuild():
        raise ConfigError(
            f"{config.name} has written rows for records that are now lost. The rows are keyed by offset, so new "
            "records would collide with them. Add --rebuild to empty the tables and write them again, or "
            "--accept-loss to keep these rows"
        )
    if mode != "accept-loss" and (unknown := {place: at for place, at in offsets.items() if at == lost[place]}):
        raise ConfigError(
            "records were lost, but nothing shows where the loss began. The sink would continue "
            f"{listed_offsets(unknown)}, and skip any new records with lower offsets. Choose other offsets with "
            "`moldau connector offsets`, or add --accept-loss to continue anyway"
        )
    ends = cluster.required_offsets(list(lost), latest=True)
    offsets = {place: min(offset, ends[place]) for place, offset in offsets.items()}
    advice = rebuild_advice(sink, lost)
    sink.change_offsets(offsets)
    # Commit the same offsets to the consumer group, or the task would warn that the group is behind. Errors are
    # ignored, because the sink resumes from the target's offsets.
    with suppress(KafkaException, MoldauError):
        cluster.commit(group_of(config.name), {(topic, number): at for (topic, number), at in offsets.items()})
    kept = "Its target still has the records that the topic lost, so resending them can add duplicates"
    return f"continues {listed_offsets(offsets)}. {kept}" + (f". {advice}" if advice else "")


def _rebuild(sink: FingerprintingSink, cluster: Admin, earliest: Offsets) -> str:
    """Empty a sink's tables and rewind the sink to `earliest`. Raise ConfigError if records have expired."""
    for topic in sorted({place.topic for place, offset in earliest.items() if offset}):
        if ("cleanup.policy", "compact") not in ((entry.name, entry.value) for entry in cluster.topic_configs(topic)):
            raise ConfigError(
                f"the oldest records of {topic} are deleted, so a rebuild would lose their rows. Instead, remove "
                "the rows of the lost records from the table yourself, and repeat the repair with --accept-loss"
            )
    return f"has emptied {', '.join(sink.rebuild(earliest)) or 'no table'}, and writes its topics again"
