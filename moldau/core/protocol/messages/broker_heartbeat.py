"""BrokerHeartbeat (API key 63): keeps a broker's session alive. Declarations only."""

from __future__ import annotations

from moldau.core.protocol.schema import array, boolean, int16, int32, int64, message, uuid


@message("request", 63, "0-2", flexible="0+")
class BrokerHeartbeatRequest:
    """The broker's metadata offset, its desired state, and its offline and cordoned directories."""

    broker_id: int = int32(entity="brokerId")
    broker_epoch: int = int64(default=-1)
    current_metadata_offset: int = int64()
    want_fence: bool = boolean()
    want_shut_down: bool = boolean()
    offline_log_dirs: list[bytes] = array(uuid(), "1+", tag=0)
    cordoned_log_dirs: list[bytes] | None = array(uuid(), "2+", tag=1, nullable="2+", default=None)


@message("response", 63, "0-2", flexible="0+")
class BrokerHeartbeatResponse:
    """Whether the broker is caught up, is fenced, and should shut down."""

    throttle_time_ms: int = int32()
    error_code: int = int16()
    is_caught_up: bool = boolean()
    is_fenced: bool = boolean(default=True)
    should_shut_down: bool = boolean()
