"""`GET /activity` gives the console's map these fields for each connector. Kafka Connect has no such route.

- `topics` lists the connector's active topics.
- `records` and `skipped` count the committed records, and the skipped ones or dead letters, since the tasks were
  created. They restart from zero when a task moves. Counters of other workers are up to two seconds old.
- `errors` has each task's failure and its last ten skipped records. A sink gives the `record`'s topic, partition and
  offset. A source gives an `origin`, such as the file and the position after the batch.
- `tasks` has what the [health](../../operate/health.md) of a connector needs besides its offsets.

A failure that a record caused stays listed across the task's automatic restarts, until the task has got past it. With
logins, a message also needs `read` on the topic, because it may quote the record.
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
    return {name: _activity(each, caller) for name, each in visible(connectors, caller).items()}


def _activity(connector: ConnectorView, caller: Permissions) -> ConnectorActivity:
    tasks, topics = connector.tasks, sorted(connector.topics)
    errors = [error for task in tasks for error in task.errors]
    if connector.trace:
        errors.insert(0, PipelineError(printable(connector.trace.strip().rpartition("\n")[2]), fatal=True))
    if may_see_details(caller):
        errors = readable_errors(errors, [*topics, *connector_topics(connector.given)], caller)
    else:
        errors = [without_message(error, NEEDS_DESCRIBE_CONFIGS) for error in errors]
    records, skipped = sum(task.records for task in tasks), sum(task.skipped for task in tasks)
    return ConnectorActivity(topics, records, skipped, errors, [task.progress for task in tasks])
