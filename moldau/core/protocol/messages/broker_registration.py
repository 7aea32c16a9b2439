"""BrokerRegistration (API key 62): a broker registers with the controller. Declarations only."""

from __future__ import annotations

from moldau.core.protocol.schema import (
    EXTENSION_TAGS_FROM,
    array,
    boolean,
    int16,
    int32,
    int64,
    message,
    string,
    struct,
    uint16,
    uuid,
)


@struct
class Listener:
    name: str = string()
    host: str = string()
    port: int = uint16()
    security_protocol: int = int16()


@struct
class Feature:
    name: str = string()
    min_supported_version: int = int16()
    max_supported_version: int = int16()


@message("request", 62, "0-4", flexible="0+")
class BrokerRegistrationRequest:
    """The broker's incarnation, listeners, features and log directories."""

    broker_id: int = int32(entity="brokerId")
    cluster_id: str = string()
    incarnation_id: bytes = uuid()
    listeners: list[Listener] = array(Listener)
    features: list[Feature] = array(Feature)
    rack: str | None = string(nullable="0+")
    is_migrating_zk_broker: bool = boolean("1+")
    log_dirs: list[bytes] = array(uuid(), "2+", ignorable=True)
    previous_broker_epoch: int = int64("3+", default=-1, ignorable=True)
    # A Moldau extension that lets a removed broker register again. Apache Kafka ignores it.
    rejoins: bool = boolean(tag=EXTENSION_TAGS_FROM)


@message("response", 62, "0-4", flexible="0+")
class BrokerRegistrationResponse:
    throttle_time_ms: int = int32()
    error_code: int = int16()
    broker_epoch: int = int64(default=-1)
