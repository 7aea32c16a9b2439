"""Provides `connect` and `query`, with which Python programs run SQL over topics."""

from __future__ import annotations

import logging
import os
from collections.abc import Mapping, Sequence
from typing import Any

from moldau.client.config import DEFAULT_HOST, DEFAULT_PORT, Connection, properties_text
from moldau.client.pipeline.parts import PartAddress
from moldau.serialization.settings import REGISTRY_VARIABLE, SerializerSettings, is_serializer_setting
from moldau.sql.database import Database
from moldau.sql.limits import Limits
from moldau.sql.result import Result

logger = logging.getLogger("moldau.sql")


def connect(
    bootstrap_servers: str | None = None,
    *,
    settings: Mapping[str, str] | None = None,
    limits: Limits | None = None,
    programs: Sequence[str] = (),
    infer_view_types: bool = False,
) -> Database:
    """Open a cluster's topics for several queries, which share views, macros and settings.

    Args:
        bootstrap_servers: The brokers. The default is `MOLDAU_BOOTSTRAP`, or else localhost:9092. If you give no
            brokers, the client settings in the file `MOLDAU_COMMAND_CONFIG` apply too.
        settings: Settings of the Kafka client and of the schema registry, such as `sasl.username` and
            `schema.registry.url`. The default registry is `MOLDAU_REGISTRY`.
        limits: The limits of each query.
        programs: The HTTP addresses of the stream programs whose tables `program_table` reads.
        infer_view_types: Infer the types of materialized views from their values, as for other topics.

    Returns:
        The database. Close it, or use it as a context manager. It logs the warnings of results to `moldau.sql`.
    """
    of_registry = {name: value for name, value in (settings or {}).items() if is_serializer_setting(name)}
    of_client = {name: value for name, value in (settings or {}).items() if name not in of_registry}
    servers = bootstrap_servers or of_client.get("bootstrap.servers")
    file = "" if servers else properties_text(os.environ.get("MOLDAU_COMMAND_CONFIG"))
    servers = servers or os.environ.get("MOLDAU_BOOTSTRAP")
    connection = Connection.build(servers, f"{DEFAULT_HOST}:{DEFAULT_PORT}", file, of_client)
    registry = None
    if of_registry or os.environ.get(REGISTRY_VARIABLE):
        registry = SerializerSettings.parse(of_registry, connection.settings).clients()[0]
    addresses = [PartAddress("", url) for url in programs]
    return Database(
        connection,
        registry,
        limits=limits,
        programs=addresses,
        on_warning=logger.warning,
        infer_view_types=infer_view_types,
    )


def query(
    text: str,
    parameters: Sequence[Any] | Mapping[str, Any] | None = None,
    *,
    bootstrap_servers: str | None = None,
    settings: Mapping[str, str] | None = None,
    limits: Limits | None = None,
    programs: Sequence[str] = (),
    infer_view_types: bool = False,
) -> Result:
    """Run one query over a cluster's topics.

    Args:
        text: SQL in DuckDB's dialect.
        parameters: The values of `?` or `$name`.
        bootstrap_servers: As for `connect`.
        settings: As for `connect`.
        limits: As for `connect`.
        programs: As for `connect`.
        infer_view_types: As for `connect`.

    Returns:
        The rows.

    Raises:
        QueryError: The query is not valid, or has failed.
        MoldauError: The cluster cannot be reached, or has rejected the login or a request.

    Example:
        >>> from moldau import sql
        >>> from moldau.testing import ThreadedBroker
        >>> with ThreadedBroker() as broker:
        ...     topic = broker.create_topic("logs")
        ...     sql.query("SELECT count(*) FROM logs", bootstrap_servers=broker.bootstrap_servers).rows()
        [(0,)]
    """
    with connect(
        bootstrap_servers, settings=settings, limits=limits, programs=programs, infer_view_types=infer_view_types
    ) as database:
        return database.query(text, parameters)
