"""UpdateRaftVoter (API key 82): a voter reports its listeners and supported versions. Declarations only."""

from __future__ import annotations

from moldau.core.protocol.schema import array, int16, int32, message, nested, string, struct, uint16, uuid


@struct
class Listener:
    name: str = string()
    host: str = string()
    port: int = uint16()


@struct(frozen=True)
class KRaftVersionFeature:
    min_supported_version: int = int16()
    max_supported_version: int = int16()


@message("request", 82, "0", flexible="0+")
class UpdateRaftVoterRequest:
    """The voter's current listeners and supported versions."""

    cluster_id: str | None = string(nullable="0+")
    current_leader_epoch: int = int32()
    voter_id: int = int32()
    voter_directory_id: bytes = uuid()
    listeners: list[Listener] = array(Listener)
    kraft_version_feature: KRaftVersionFeature = nested(KRaftVersionFeature)


@struct(frozen=True)
class CurrentLeader:
    leader_id: int = int32(default=-1, entity="brokerId")
    leader_epoch: int = int32(default=-1)
    host: str = string()
    port: int = int32()


@message("response", 82, "0", flexible="0+")
class UpdateRaftVoterResponse:
    """The error code and the current leader."""

    throttle_time_ms: int = int32()
    error_code: int = int16()
    current_leader: CurrentLeader = nested(CurrentLeader, tag=0)
