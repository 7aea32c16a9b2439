"""UpdateRaftVoter (API key 82): a voter reports its listeners and supported versions. Declarations only."""

from __future__ import annotations

from moldau.core.protocol.messages.add_raft_voter import Listener as Listener
from moldau.core.protocol.schema import array, int16, int32, message, nested, string, struct, uuid
from moldau.core.protocol.stored.raft import KRaftVersionFeature as KRaftVersionFeature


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
