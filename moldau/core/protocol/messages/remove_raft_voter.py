"""RemoveRaftVoter (API key 81): removes a voter from the metadata quorum. Declarations only."""

from __future__ import annotations

from moldau.core.protocol.schema import int16, int32, message, string, uuid


@message("request", 81, "0", flexible="0+")
class RemoveRaftVoterRequest:
    """The voter's node id and directory id."""

    cluster_id: str | None = string(nullable="0+")
    voter_id: int = int32()
    voter_directory_id: bytes = uuid()


@message("response", 81, "0", flexible="0+")
class RemoveRaftVoterResponse:
    throttle_time_ms: int = int32()
    error_code: int = int16()
    error_message: str | None = string(nullable="0+", ignorable=True)
