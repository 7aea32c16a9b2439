"""Configuration of the metadata log and its quorum."""

from __future__ import annotations

from dataclasses import dataclass

from moldau.core.base.options import MIB, int32_option, option
from moldau.core.log.config import LogConfig
from moldau.core.quorum.raft import RaftTimeouts

LEAST_WAIT_MS = 10


@dataclass(frozen=True, slots=True, kw_only=True)
class QuorumConfig:
    snapshot_bytes: int = option(
        "metadata.log.max.record.bytes.between.snapshots",
        20 * MIB,
        at_least=1,
        doc="Bytes of metadata after which a snapshot is written and the log before it is deleted.",
    )
    segment_bytes: int = int32_option(
        "metadata.log.segment.bytes",
        8 * MIB,
        at_least=MIB,
        doc="The maximum size of a segment of the metadata log.",
    )
    election_timeout_ms: int = int32_option(
        "controller.quorum.election.timeout.ms",
        1000,
        at_least=0,
        doc="How long a controller waits for votes, or without a leader, before it starts an election.",
    )
    fetch_timeout_ms: int = int32_option(
        "controller.quorum.fetch.timeout.ms",
        2000,
        at_least=0,
        doc="How long a controller waits for a successful fetch from the leader before it starts an election. A "
        "leader resigns if no majority has fetched for 1.5 times as long.",
    )
    election_backoff_max_ms: int = int32_option(
        "controller.quorum.election.backoff.max.ms",
        1000,
        at_least=0,
        doc="The maximum time that a controller waits after a lost election before the next one.",
    )
    request_timeout_ms: int = int32_option(
        "controller.quorum.request.timeout.ms",
        2000,
        at_least=1,
        doc="How long a controller waits for the response to a request to another controller.",
    )
    retry_backoff_ms: int = int32_option(
        "controller.quorum.retry.backoff.ms",
        20,
        at_least=0,
        doc="How long a controller waits before it repeats a failed request to another controller.",
    )
    fetch_max_bytes: int = int32_option(
        "controller.quorum.fetch.max.bytes",
        MIB,
        at_least=1,
        doc="Bytes of metadata that one fetch from the leader asks for.",
    )
    fetch_snapshot_max_bytes: int = int32_option(
        "controller.quorum.fetch.snapshot.max.bytes",
        MIB,
        at_least=1,
        doc="Bytes of a metadata snapshot that one request asks for.",
    )

    first_election_wait_ms: int = int32_option(
        "moldau.quorum.first.election.wait.ms",
        20_000,
        at_least=0,
        doc="How long the first election waits for missing voters, if the controllers formatted their own "
        "directories. A missing voter may have the only copy of the metadata.",
    )
    auto_join: bool = option(
        "controller.quorum.auto.join.enable",
        False,
        doc="Whether a controller that is not a voter adds itself to the quorum. It needs kraft.version 1.",
    )

    def log_config(self) -> LogConfig:
        """Return the config of the metadata log. Retention is off, because only snapshots may shorten this log."""
        return LogConfig(segment_bytes=self.segment_bytes, retention_ms=-1, retention_bytes=-1)

    def timing(self) -> RaftTimeouts:
        """Return the quorum's timeouts, raised to a minimum. Kafka allows 0, which would cause busy loops."""
        waits = (self.election_timeout_ms, self.fetch_timeout_ms, self.election_backoff_max_ms, self.retry_backoff_ms)
        return RaftTimeouts(*(max(wait_ms, LEAST_WAIT_MS) for wait_ms in waits))
