"""Reads the declarations of views from a cluster.

A Moldau broker stores a declaration in the config `moldau.view` of the view's topic. Every reader of the topic can
therefore read the declaration, and deleting the topic deletes the declaration.

Apache Kafka rejects unknown configs. On Kafka, each program therefore stores its declarations in the compacted topic
`APP-program-views`. A record's key is the name of a view's topic. Its value is the declaration, or is empty if the
declaration was withdrawn.
"""

from __future__ import annotations

from collections.abc import Collection
from functools import partial

from moldau.client.admin.configs import TOPIC_RESOURCE, describe_configs
from moldau.client.admin.metadata import all_topics
from moldau.client.admin.propagation import retry_while
from moldau.client.config import Connection
from moldau.client.consumer.bulk_reader import LEADER_CHANGED, BulkReader
from moldau.client.net.broker_pool import BrokerPool
from moldau.client.views.declaration import ViewDeclaration, decode_declaration
from moldau.core.base.errors import KafkaError
from moldau.core.protocol.messages.describe_configs import VIEW_CONFIG

VIEWS_SUFFIX = "-program-views"


def read_declarations(
    connection: Connection, topics: Collection[str] | None = None, *, program: str = ""
) -> dict[str, ViewDeclaration]:
    """Return the declarations of the views among `topics`, by topic. The default is all topics that the user sees.

    With `program`, the declarations of other programs may be left out.
    """
    with BrokerPool(connection) as brokers:
        names = all_topics(brokers) if topics is None else topics
        if not names:
            return {}
        if configs := view_configs(brokers, names):
            return {topic: view for topic, text in configs.items() if (view := decode_declaration(topic, text))}
        try:
            read = partial(_from_topics, connection, brokers, program)
            views = retry_while(KafkaError, read, connection.timeout_s, codes=LEADER_CHANGED)
        except KafkaError as error:
            problem = f"the declarations of views cannot be read ({error}): check the brokers, and try again"
            raise KafkaError(error.code, problem) from error
        return {view.topic: view for view in views if view.topic in names}


def view_configs(brokers: BrokerPool, topics: Collection[str]) -> dict[str, str | None]:
    """Return the config `moldau.view` of each topic. The result is empty if the broker does not know that config."""
    results = describe_configs(brokers.any, TOPIC_RESOURCE, topics, [VIEW_CONFIG])
    return {result.resource_name: config.value for result in results for config in result.configs}


def _from_topics(connection: Connection, brokers: BrokerPool, program: str) -> list[ViewDeclaration]:
    """Return the valid declarations in the readable `APP-program-views` topics, in order of rising precedence.

    A view that has moved to another program is declared twice. The newest declaration that names a program wins.
    """
    topics = all_topics(brokers)
    ranked: list[tuple[tuple[bool, int], ViewDeclaration]] = []
    for source in topics.values():
        if not source.name.endswith(VIEWS_SUFFIX) or "READ" not in source.may:
            continue
        if program and source.name != program + VIEWS_SUFFIX:
            continue
        with BulkReader(connection, max_wait_ms=10) as reader:
            newest = {record.key: record for _, record in reader.whole_topic(source.name, connection.timeout_s)}
        for key, record in newest.items():
            view = decode_declaration((key or b"").decode(errors="replace"), record.value)
            if view and view.topic in topics and view.topic_id == topics[view.topic].id:
                ranked.append(((bool(view.program), record.timestamp), view))
    return [view for _, view in sorted(ranked, key=lambda entry: entry[0])]
