"""Declares the settings and the status of a mirror, as brokers and admin clients exchange them.

A mirror is a config resource of a type that Apache Kafka does not use. IncrementalAlterConfigs creates it by setting
`state=mirroring`, promotes it by advancing `state`, and deletes it by deleting `state`. DescribeConfigs returns its
settings. If the request names the key REPORT, the response has the broker's `BrokerReport` instead, as pieces of JSON.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass, field

from moldau.core.base.options import MIB, SHORT_MAX, int32_option, option, parse, table

MIRROR_RESOURCE = 124
REPORT = "report"
ALL_TOPICS = ".*"
SOURCE_TENANTS = "status.tenants"
# When a mirror is promoted, it gets a setting for each topic whose tenant exists only at the source. The setting's key
# is this prefix plus the topic's id.
AWAITS_TENANT = "status.awaits.tenant."
LOGIN = "login"
PROTECTS_TENANTS = "status.protects.tenants"
SCHEMAS_TOPIC = "_schemas"
SELECTS_SCHEMAS = "status.schemas.selected"
SUBJECT_NAMES = "status.schemas.names"  # the only status that a broker sets, for which it needs CLUSTER_ACTION
# A mirror gets a setting for each topic that was promoted ahead of the others. Its key is this prefix plus the topic's
# name, and its value is the pattern of that promotion.
PROMOTED_TOPIC = "status.promoted."
# Setting PROMOTING to a pattern stops the matching topics. Setting PROMOTE to the same pattern makes them writable.
PROMOTING = "promoting.topics"
PROMOTE = "promote.topics"
SCHEMAS_IDS = "status.schemas.ids"
# A restore or a mirror's promotion raises the leader epoch by at least this much. Stored logs depend on this value.
HISTORY_GAP = 10_000

# These notes make a promotion wait, unless it is forced. Clients of release 0.5 recognize them by their texts.
PENDING_OFFSETS = "a transaction is open at the source with offsets of these groups"
OUTDATED_GROUPS = (
    "these groups get the source's offsets only once they have no members here "
    "(stop their consumers; dead members expire in about a minute)"
)

NEW_SUBJECTS_ADVICE = (
    "If a subject of the source does not arrive here, ask the operator to add it to the mirror's schemas.subjects"
)

# These two topic configs are set only by the controller.
MIRROR = "moldau.mirror"  # the name of the mirror that writes the topic
FORCED_EPOCH = "moldau.mirror.forced.epoch"  # the first leader epoch after the topic's latest forced promotion
HIDDEN_MIRROR = "(hidden)"  # the value of MIRROR that a tenant's users see

# The prefixes of topic configs that are never copied, because they depend on a cluster's own brokers and bucket.
_LOCAL_CONFIGS = (
    "min.insync.replicas",
    "unclean.leader.",
    "leader.replication.",
    "follower.replication.",
    "remote.",
    "local.retention.",
    "moldau.remote.",
)

# The states of a mirror, in order. While it is stopping, it copies nothing, but its topics are still read-only.
MIRRORING, STOPPING, PROMOTED = STATES = ("mirroring", "stopping", "promoted")

# The states of a mirrored partition.
WAITING = "waiting"  # the source has not confirmed that it has the same records
COPYING = "copying"
STOPPED = "stopped"  # the partition cannot continue until its topic is copied again
ORPHANED = "orphaned"  # the topic was deleted at the source, or is excluded
SEALED = "sealed"  # the mirror is stopping, no transaction is open, and all in-sync replicas are equal


@dataclass(frozen=True, slots=True, kw_only=True)
class MirrorConfig:
    """The settings of one mirror. Commands and the controller manage those that are marked as internal."""

    servers: tuple[str, ...] = option("bootstrap.servers", (), doc="The source's brokers, as HOST:PORT.")
    login: str = option(
        LOGIN, "", secret=True, doc="The TLS and SASL settings from `--from-config`. They are stored encrypted."
    )
    response_bytes_max: int = int32_option(
        "max.response.bytes", 32 * MIB, at_least=MIB, at_most=256 * MIB, doc="The largest response from the source."
    )
    topics: str = option(
        "topics",
        ALL_TOPICS,
        doc="A regular expression for the names of the topics to copy. `_schemas` is always included.",
    )
    excluded_topics: str = option(
        "topics.exclude",
        r"__amazon_msk_.*|_confluent(?!-ksql)[-_].*|__?redpanda\..*",
        doc="A regular expression for topics that are left out. An existing copy gets no further records.",
    )
    transient_topics: str = option(
        "topics.transient",
        ".*-repartition|.*-rebuild-checkpoint",
        doc="A regular expression for topics whose reader deletes what it has consumed. The mirror deletes the same "
        "records, and does not stop if it has missed some. If such a topic is recreated, its copy is replaced.",
    )
    local_configs: tuple[str, ...] = option(
        "topic.configs.local", (), doc="Topic settings that are set here and not copied, such as retention.ms."
    )
    tenant: str = option("tenant", "", doc="The tenant that receives the copies. It cannot be changed.")
    subjects: str = option(
        "schemas.subjects",
        "",
        doc="With `tenant` and `topics`, a regular expression for subjects that the tenant gets in addition to the "
        "subjects of its topics, such as those that are named after records.",
    )
    scans_records: bool = option(
        "schemas.scan",
        True,
        doc="With `tenant` and `topics`, whether the records are read to check that the tenant gets the schemas that "
        "they use.",
    )
    replication_factor: int = int32_option(
        "replication.factor",
        0,
        at_least=0,
        at_most=SHORT_MAX,
        doc="The replicas of new topics. With 0, the larger of the source's factor and the local default is used, up "
        "to the number of brokers.",
    )
    bytes_per_second: int = option(
        "max.bytes.per.second", 0, at_least=0, doc="The rate at which each broker may copy. 0 means no limit."
    )
    interval_ms: int = int32_option(
        "sync.interval.ms", 5000, at_least=100, doc="How often topics, settings, group offsets and ACLs are copied."
    )
    copies_acls: bool = option("sync.acls", True, doc="Whether ACLs are copied. Turning it off keeps earlier copies.")
    copies_shared_acls: bool = option(
        "sync.acls.shared",
        False,
        doc="With `tenant` and `topics`, whether the ACLs of the topics' users on groups and transactional ids are all "
        "copied, even if their names may be another team's. The tenant can see these names.",
    )
    state: str = option("state", MIRRORING, choices=STATES, internal=True, doc="How far the promotion has come.")
    promoting: str = option(PROMOTING, "", internal=True, doc="The pattern of an unfinished promotion of some topics.")
    is_forced: bool = option("forced", False, internal=True, doc="Whether the promotion may have lost records.")
    check: str = option(
        "check",
        "",
        internal=True,
        doc="Any text. When it changes, all nodes ask the source again, and then repeat this text in their reports.",
    )
    complete_digest: str = option(
        "complete.digest", "", internal=True, doc="A hash of the end offsets at which a promotion saw a complete copy."
    )
    created_ms: int = option("status.created.ms", 0, internal=True, doc="When the mirror was created.")
    protects_tenants: bool = option(
        PROTECTS_TENANTS, False, internal=True, doc="Whether grants that would reach local tenants are left out."
    )
    cluster_id: str = option("status.cluster.id", "", internal=True, doc="The source's id at the first contact.")
    source_tenants: tuple[str, ...] = option(SOURCE_TENANTS, (), internal=True, doc="The source's tenants.")
    schemas_ids: tuple[str, ...] = option(SCHEMAS_IDS, (), internal=True, doc="NAME:ID of each tenant in `_schemas`.")
    selects_schemas: bool = option(
        SELECTS_SCHEMAS, False, internal=True, doc="Whether the tenant's `_schemas` is a selection. It is never reset."
    )
    subject_names: str = option(
        SUBJECT_NAMES, "[]", internal=True, doc="The names whose ACLs protect the selected subjects, as JSON."
    )
    stop_epoch: int = option("status.stop.epoch", 0, internal=True, doc="The first epoch that is not the source's.")
    metadata_report: str = option("status.metadata", "{}", internal=True, doc="The controller's SyncReport, as JSON.")


def mirror_config(settings: Mapping[str, str]) -> MirrorConfig:
    """Parse a mirror's stored settings. Unknown keys, such as those of a later release, are skipped."""
    return parse(MirrorConfig, {key: text for key, text in settings.items() if key in table(MirrorConfig)})


def is_selected(config: MirrorConfig, topic: str) -> bool:
    """Return whether a mirror's patterns select the topic that has this name at the source.

    The schemas topics of the cluster and of its tenants are selected even if `topics` does not match them.
    """
    tenant, _, own_name = topic.partition(".")
    has_schemas = topic == SCHEMAS_TOPIC or (own_name == SCHEMAS_TOPIC and tenant in config.source_tenants)
    is_included = has_schemas or re.fullmatch(config.topics, topic) is not None
    return is_included and not re.fullmatch(config.excluded_topics, topic)


def source_name(config: MirrorConfig, local_topic: str) -> str:
    """Return the name that a copied topic has at the source."""
    return local_topic.removeprefix(f"{config.tenant}.") if config.tenant else local_topic


def matches(config: MirrorConfig, pattern: str, local_topic: str) -> bool:
    """Return whether a pattern matches the name that a copied topic has at the source."""
    return re.fullmatch(pattern, source_name(config, local_topic)) is not None


def is_excluded(config: MirrorConfig, local_topic: str) -> bool:
    """Return whether `topics.exclude` names a copied topic."""
    return matches(config, config.excluded_topics, local_topic)


def is_stopping(config: MirrorConfig, local_topic: str) -> bool:
    """Return whether the promotion of a copied topic has begun."""
    return config.state != MIRRORING or matches(config, config.promoting, local_topic)


def follows_source(config: MirrorConfig, local_topic: str) -> bool:
    """Return whether a mirror still updates its copy of a topic."""
    return not (is_stopping(config, local_topic) or is_excluded(config, local_topic))


def is_copied(config: MirrorConfig, key: str) -> bool:
    """Return whether a mirror takes the topic config `key` from its source."""
    return key != MIRROR and not key.startswith(_LOCAL_CONFIGS) and key not in config.local_configs


@dataclass(frozen=True, slots=True)
class MirrorProblem:
    """Something that a mirror cannot copy. `conflict` is the local topic that must be deleted to solve it, if any."""

    text: str
    conflict: str = ""
    is_note: bool = False  # a note informs the operator, and leaves the mirror healthy
    code: str = ""  # a ProblemCode
    topic: str = ""  # the only local topic that is affected, if there is one


@dataclass(frozen=True, slots=True)
class SyncReport:
    """The result of the latest run of one of a mirror's periodic jobs.

    `check` is the value of the mirror's `check` setting when the run began. A client changes that setting to request a
    fresh report, and recognizes the report by this value.
    """

    check: str | None = None  # None until the first run has ended
    problems: list[MirrorProblem] = field(default_factory=list)


@dataclass(frozen=True, slots=True, kw_only=True)
class PartitionReport:
    """The progress of a mirrored partition, as its leader sees it. -1 stands for an unknown number."""

    topic: str
    partition: int
    state: str = WAITING
    problem: str = ""
    problem_code: str = ""  # a ProblemCode
    copied_offset: int = -1  # the source's records below this offset are committed here
    source_offset: int = -1  # the source's last known high watermark
    lag_ms: int = -1  # the copy has everything that the source had this long ago
    last_timestamp_ms: int = -1  # the time of the newest copied records
    is_excluded: bool = False
    open_transactions: int = 0
    aborted_transactions: int = 0  # the open transactions that the promotion has aborted
    check: str | None = None  # the value of the mirror's `check` setting when `source_offset` was last requested

    @property
    def lag(self) -> int | None:
        """How many offsets are known to be missing, or None if the source has not responded."""
        return None if self.source_offset < 0 else max(0, self.source_offset - self.copied_offset)


@dataclass(frozen=True, slots=True, kw_only=True)
class BrokerReport:
    """What one broker knows about a mirror."""

    state: str
    topics: dict[str, int]  # the partition count of every mirrored topic
    partitions: list[PartitionReport]  # only those that this broker leads
    jobs: list[SyncReport]  # the controller's job, and this broker's jobs
    active_groups: list[str] = field(default_factory=list)  # copied groups that have members at the source
    complete_digest: str = ""  # the value of the mirror's setting `complete.digest`
    promoting: str = ""  # the value of the mirror's setting PROMOTING
    active_topics: dict[str, list[str]] = field(default_factory=dict)  # the topics of each of the `active_groups`
