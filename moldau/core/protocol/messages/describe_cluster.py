"""DescribeCluster (API key 60): the cluster's nodes and authorized operations. Declarations only."""

from __future__ import annotations

from moldau.core.protocol.schema import array, boolean, int8, int16, int32, message, string, struct


@message("request", 60, "0-2", flexible="0+")
class DescribeClusterRequest:
    """The endpoint type, and which optional parts to include."""

    include_cluster_authorized_operations: bool = boolean()
    endpoint_type: int = int8("1+", default=1)
    include_fenced_brokers: bool = boolean("2+")


@struct
class DescribeClusterBroker:
    broker_id: int = int32(entity="brokerId")
    host: str = string()
    port: int = int32()
    rack: str | None = string(nullable="0+", default=None)
    is_fenced: bool = boolean("2+")


@message("response", 60, "0-2", flexible="0+")
class DescribeClusterResponse:
    throttle_time_ms: int = int32()
    error_code: int = int16()
    error_message: str | None = string(nullable="0+", default=None)
    endpoint_type: int = int8("1+", default=1)
    cluster_id: str = string()
    controller_id: int = int32(default=-1, entity="brokerId")
    brokers: list[DescribeClusterBroker] = array(DescribeClusterBroker)
    cluster_authorized_operations: int = int32(default=-0x80000000)
