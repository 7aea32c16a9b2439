"""`GET /activity`: the topics, record counts and recent errors of all connectors. Kafka Connect has no such route."""

from __future__ import annotations

from dataclasses import replace

from moldau.client.connect_rest import connector_topics
from moldau.client.connector_access import may_see_details
from moldau.client.permissions import Permissions
from moldau.client.pipeline.reports import ACTIVITY_PATH, NEEDS_DESCRIBE_CONFIGS, ConnectorActivity, without_message
from moldau.connect.runtime.rest_views import visible
from moldau.connect.runtime.worker import ConnectWorker, WorkerConnector
from moldau.worker.access import any_user
from moldau.worker.failures import readable_errors
from moldau.worker.rest import RestRequest, RestRoute, route


def activity_route(worker: ConnectWorker) -> RestRoute:
    def respond(request: RestRequest) -> dict[str, ConnectorActivity]:
        found = visible(worker.connectors, request.caller)
        return {name: _activity(running, request.caller) for name, running in found.items()}

    return route("GET", ACTIVITY_PATH, respond, any_user)


def _activity(running: WorkerConnector, caller: Permissions) -> ConnectorActivity:
    tasks, topics = running.tasks, sorted(running.topics)
    errors = [
        replace(error, message=task.redactor.without_known(error.message), origin=task.redactor(error.origin))
        for task in tasks
        for error in filter(None, [task.fatal_error, *reversed(task.recent_errors.copy())])
    ]
    if may_see_details(caller):
        errors = readable_errors(errors, [*topics, *connector_topics(running.config.given)], caller)
    else:
        errors = [without_message(error, NEEDS_DESCRIBE_CONFIGS) for error in errors]
    return ConnectorActivity(topics, sum(task.records for task in tasks), sum(task.skipped for task in tasks), errors)
