"""Creates, changes, lists and describes mirrors. Rejections are raised as KafkaError."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from moldau.client.admin.configs import TOPIC_RESOURCE, alter_configs, describe_configs
from moldau.client.errors import UNKNOWN_TOPIC, NotFound, Unreachable, raise_for_error
from moldau.client.mirrors.status import MirrorStatus, combine_reports
from moldau.client.net.broker_connection import BrokerConnection
from moldau.client.net.broker_pool import BrokerPool
from moldau.core.base.documents import load_struct
from moldau.core.base.errors import ErrorCode
from moldau.core.protocol.messages.describe_configs import DescribeConfigsResourceResult
from moldau.core.protocol.messages.list_config_resources import ListConfigResourcesRequest, ListConfigResourcesResponse
from moldau.core.protocol.mirrors import MIRROR, MIRROR_RESOURCE, MIRRORING, REPORT, BrokerReport


def mirror_names(brokers: BrokerPool) -> list[str]:
    """Return the names of all mirrors, including the promoted ones."""
    response = brokers.any.ask(ListConfigResourcesRequest([MIRROR_RESOURCE]), ListConfigResourcesResponse)
    raise_for_error(response.error_code)
    return [resource.resource_name for resource in response.config_resources]


def create_mirror(brokers: BrokerPool, name: str, settings: Mapping[str, str]) -> None:
    """Create a mirror with settings of `MirrorConfig`. It starts to copy at once."""
    alter_mirror(brokers, name, {**settings, "state": MIRRORING})


def alter_mirror(brokers: BrokerPool, name: str, settings: Mapping[str, str], removed: Iterable[str] = ()) -> None:
    """Set some settings of a mirror, and reset others to their defaults."""
    alter_configs(brokers.any, MIRROR_RESOURCE, name, settings, removed)


def mirror_settings(brokers: BrokerPool, name: str) -> dict[str, str]:
    """Return the settings that are stored for a mirror. Raise NotFound if it does not exist."""
    return {row.name: row.value or "" for row in _describe(brokers.any, name, None)}


def mirror_of_topic(brokers: BrokerPool, topic: str) -> str | None:
    """Return the name of the mirror that writes a topic. Return "" for a writable topic, and None for a missing one."""
    (result,) = describe_configs(brokers.any, TOPIC_RESOURCE, [topic], [MIRROR])
    if result.error_code in UNKNOWN_TOPIC:
        return None
    raise_for_error(result.error_code, result.error_message)
    return next((row.value or "" for row in result.configs if row.name == MIRROR), "")


def mirror_status(brokers: BrokerPool, name: str) -> MirrorStatus:
    """Ask all brokers about a mirror. Raise NotFound or Unreachable if none of them reports on it."""
    brokers.refresh()
    reports: list[BrokerReport] = []
    errors: dict[int, Exception] = {}
    for id in brokers.nodes():
        try:
            rows = _describe(brokers.node(id), name, [REPORT])
            reports.append(load_struct("".join(row.value or "" for row in rows), BrokerReport))
        except (Unreachable, NotFound) as error:
            errors[id] = error
    if not reports:
        raise next(iter(errors.values()), Unreachable("the cluster has no live broker"))
    return combine_reports(reports, {id: str(error) for id, error in errors.items()})


def _describe(link: BrokerConnection, name: str, keys: list[str] | None) -> list[DescribeConfigsResourceResult]:
    (result,) = describe_configs(link, MIRROR_RESOURCE, [name], keys)
    if result.error_code == ErrorCode.RESOURCE_NOT_FOUND:
        raise NotFound(f"mirror {name} does not exist")
    raise_for_error(result.error_code, result.error_message)
    return result.configs
