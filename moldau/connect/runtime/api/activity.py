"""Builds the response of `GET /activity`, which gives the console each connector's topics, counters and errors.

Kafka Connect has no such route. An error message may quote a record, so it is shown only to callers who may read the
topic.
"""

from __future__ import annotations

from collections.abc import Mapping

from moldau.client.connect_rest import connector_topics
from moldau.client.connector_access import may_see_details
from moldau.client.permissions import Permissions
from moldau.client.pipeline.model import PipelineError
from moldau.client.pipeline.reports import NEEDS_DESCRIBE_CONFIGS, ConnectorActivity, without_message
from moldau.connect.runtime.api.rest_views import visible
from moldau.connect.runtime.views import ConnectorView
from moldau.worker.failures import printable, readable_errors


def activity(connectors: Mapping[str, ConnectorView], caller: Permissions) -> dict[str, ConnectorActivity]:
    return {name: _activity(connector, caller) for name, connector in visible(connectors, caller).items()}


def _activity(connector: ConnectorView, caller: Permissions) -> ConnectorActivity:
    """Summarize a connector's topics, counters and errors, hiding messages that the caller may not see."""
    tasks = connector.tasks
    topics = sorted(connector.topics)
    errors = [error for task in tasks for error in task.errors]
    if connector.trace:
        errors.insert(0, PipelineError(printable(connector.trace.strip().rpartition("\n")[2]), fatal=True))
    if may_see_details(caller):
        errors = readable_errors(errors, [*topics, *connector_topics(connector.given)], caller)
    else:
        errors = [without_message(error, NEEDS_DESCRIBE_CONFIGS) for error in errors]
    records = sum(task.records for task in tasks)
    skipped = sum(task.skipped for task in tasks)
    return ConnectorActivity(topics, records, skipped, errors, [task.progress for task in tasks])
