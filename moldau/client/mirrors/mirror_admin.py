"""Creates, changes, lists and describes mirrors. Rejections are raised as KafkaError."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from moldau.client.admin.configs import alter_configs, describe_configs, resource_names
from moldau.client.errors import NotFound, Unreachable, UnsupportedApi, raise_for_error
from moldau.client.mirrors.source_login import login_settings
from moldau.client.mirrors.status import MirrorStatus, combine_reports
from moldau.client.net.broker_connection import BrokerConnection
from moldau.client.net.broker_pool import BrokerPool
from moldau.core.base.documents import load_struct
from moldau.core.base.errors import ConfigError, ErrorCode
from moldau.core.base.options import table
from moldau.core.protocol.messages.describe_configs import DescribeConfigsResourceResult
from moldau.core.protocol.mirrors import MIRROR_RESOURCE, MIRRORING, REPORT, BrokerReport, MirrorConfig

SERVERS = "bootstrap.servers"
_UNSUPPORTED = "this cluster is Apache Kafka or a Moldau before 0.5, so it can only be the source of a mirror"


def public_settings(settings: Mapping[str, str]) -> dict[str, str]:
    """Return a mirror's settings without its login and its internal state."""
    return {key: settings[key] for key in _public_keys() if key in settings}


def require_public(keys: Iterable[str]) -> None:
    """Raise ConfigError if a key is not a mirror's setting that users set directly."""
    if unknown := sorted(set(keys).difference(_public_keys())):
        valid = ", ".join(_public_keys())
        raise ConfigError(f"{unknown[0]} cannot be set here. A login belongs in from-config; the settings are {valid}")


def _public_keys() -> list[str]:
    return [key for key, row in table(MirrorConfig).items() if not (row.internal or row.secret)]


def with_login(settings: Mapping[str, str], login_file: str | None) -> dict[str, str]:
    """Return a mirror's settings together with the login from a file of client settings, if one is given."""
    return {**(login_settings(login_file, settings.get(SERVERS, "")) if login_file else {}), **settings}


def mirror_names(brokers: BrokerPool) -> list[str]:
    """Return the names of all mirrors, including those whose topics were made writable (promoted).

    Raise UnsupportedApi if the cluster does not support mirrors.
    """
    return resource_names(brokers.any, MIRROR_RESOURCE, UnsupportedApi(_UNSUPPORTED))


def create_mirror(brokers: BrokerPool, name: str, settings: Mapping[str, str]) -> None:
    """Create a mirror with settings of `MirrorConfig`. It starts to copy at once."""
    alter_mirror(brokers, name, {**settings, "state": MIRRORING})


def alter_mirror(brokers: BrokerPool, name: str, settings: Mapping[str, str], removed: Iterable[str] = ()) -> None:
    """Set some settings of a mirror, and reset others to their defaults."""
    alter_configs(brokers.any, MIRROR_RESOURCE, name, settings, removed)


def delete_mirror(brokers: BrokerPool, name: str) -> None:
    """Delete a mirror that has no read-only topics."""
    alter_mirror(brokers, name, {}, ["state"])


def mirror_settings(brokers: BrokerPool, name: str) -> dict[str, str]:
    """Return the settings that are stored for a mirror. Raise NotFound if it does not exist."""
    return {row.name: row.value or "" for row in _describe(brokers.any, name, None)}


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
