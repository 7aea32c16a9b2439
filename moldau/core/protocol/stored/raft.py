"""The control records of the metadata log. Declarations only."""

from __future__ import annotations

from moldau.core.protocol.schema import (
    EXTENSION_TAGS_FROM,
    array,
    int16,
    int32,
    int64,
    message,
    nested,
    string,
    struct,
    uint16,
    uuid,
)


@struct(name="Voter")
class LeaderChangeVoter:
    voter_id: int = int32()
    voter_directory_id: bytes = uuid("1+")


@message("data", -1, "0-1", flexible="0+")
class LeaderChangeMessage:
    """Control record: a new leader's epoch began."""

    version: int = int16()
    leader_id: int = int32(entity="brokerId")
    voters: list[LeaderChangeVoter] = array(LeaderChangeVoter)
    granting_voters: list[LeaderChangeVoter] = array(LeaderChangeVoter)


@message("data", -1, "0", flexible="0+")
class KRaftVersionRecord:
    """Control record: the finalized kraft.version."""

    version: int = int16()
    kraft_version: int = int16()


@struct(name="Endpoint")
class VotersRecordEndpoint:
    name: str = string()
    host: str = string()
    port: int = uint16()


@struct(frozen=True)
class KRaftVersionFeature:
    min_supported_version: int = int16()
    max_supported_version: int = int16()


@struct(name="Voter")
class VotersRecordVoter:
    voter_id: int = int32(entity="brokerId")
    voter_directory_id: bytes = uuid()
    endpoints: list[VotersRecordEndpoint] = array(VotersRecordEndpoint)
    kraft_version_feature: KRaftVersionFeature = nested(KRaftVersionFeature)


@message("data", -1, "0", flexible="0+")
class VotersRecord:
    """Control record: the voter set."""

    version: int = int16()
    voters: list[VotersRecordVoter] = array(VotersRecordVoter)


@message("data", -1, "0", flexible="0+")
class SnapshotHeaderRecord:
    """The control record that starts a snapshot."""

    version: int = int16()
    last_contained_log_timestamp: int = int64()
    # The next fields are Moldau extensions that are set after a quorum recovery. See `moldau.core.quorum.recovery`.
    recovery_epoch: int = int32(tag=EXTENSION_TAGS_FROM)
    recovered_last_epoch: int = int32(tag=EXTENSION_TAGS_FROM + 1)
    recovered_end_offset: int = int64(tag=EXTENSION_TAGS_FROM + 2)


@message("data", -1, "0", flexible="0+")
class SnapshotFooterRecord:
    """The control record that ends a snapshot."""

    version: int = int16()
