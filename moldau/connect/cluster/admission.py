"""Decides whether a worker that cannot form its cluster may run standalone.

A standalone worker runs the connectors that are defined in its configuration files.

Release 0.2 ignored `config.storage.topic`, so that a worker could run standalone with a file written for Kafka Connect.
Workers with such a file must keep working after an upgrade.

A worker runs alone in these cases:

- It lacks permissions, or the cluster's topics are unsuitable.
- Kafka Connect uses the group, or has stored a connector of the same name.

Two exceptions take precedence. The worker must not run alone if Moldau has already run tasks in this cluster. It also
must not run alone if Kafka Connect may be running the same connector right now.
"""

from __future__ import annotations

from collections.abc import Collection
from contextlib import ExitStack, suppress

from confluent_kafka import KafkaException

from moldau.client.admin.admin_client import Admin
from moldau.client.config import Connection
from moldau.client.diagnostics.permission_check import TOPIC, RequiredAcl, is_authorization_error, missing_permissions
from moldau.connect.cluster.config_state import ConfigState
from moldau.connect.cluster.context import FIRST_READ_S, ClusterContext
from moldau.connect.runtime.worker_settings import WorkerSettings
from moldau.core.base.errors import ConfigError, ErrorCode, KafkaError

_TOPIC_DENIED = (ErrorCode.INVALID_REPLICATION_FACTOR, ErrorCode.POLICY_VIOLATION)


def reason_to_stay_alone(settings: WorkerSettings, connection: Connection, files: Collection[str]) -> str:
    """Return why the worker should run without its cluster, or "" if it should try to join.

    `files` holds the names of the connectors that the worker runs from files. Raise KafkaException or Unreachable if
    the brokers do not respond.
    """
    if not files:
        return ""
    context = ClusterContext(settings, connection, "")
    with ExitStack() as stack:
        for part in (context.configs, context.statuses, context.membership):
            stack.callback(part.close)
        state = _stored_state(context)
        if state.group or state.assignment:
            return ""
        shared = sorted(state.connectors.keys() & set(files))
        try:
            context.prepare()
            # Ignore the error: on new brokers the coordinator is not ready yet, so the group has no members.
            with suppress(KafkaError):
                context.membership.describe()
        except ConfigError as error:
            # Normally this error makes the worker run alone. But a connector in `shared` is also in the config topic,
            # so Kafka Connect may be running it right now. Running alone could then run that connector twice.
            return "" if shared else str(error)
        except KafkaException as error:
            if not is_authorization_error(error) and error.args[0].code() not in _TOPIC_DENIED:
                raise
            return str(error.args[0].str())
    return f"topic {settings.config_topic} has another connector named {shared[0]}" if shared else ""


def _stored_state(context: ClusterContext) -> ConfigState:
    """Read the config topic. Return an empty state if the topic is missing or access is denied."""
    connection = context.connection
    topic = context.settings.config_topic
    try:
        may_read = not missing_permissions(connection, [RequiredAcl("read", TOPIC, topic)])
        if not (may_read and Admin(connection).has_topic(topic)):
            return ConfigState()
    except KafkaException as error:
        if not is_authorization_error(error):
            raise
        return ConfigState()
    context.configs.start()
    return context.configs.read_to_end(FIRST_READ_S)
