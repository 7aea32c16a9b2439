"""Serves Kafka Connect's REST API, so that tools written for Kafka Connect work unchanged.

Moldau adds `/metrics`, `/activity`, and a connector's `config/compare`, `repair` and `snapshots`. The module
`rest_views` decides what a caller may see, and `readiness` adds `/readyz`.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import suppress
from hmac import compare_digest
from typing import Any, get_args
from urllib.parse import quote

from moldau import __version__
from moldau.client.admin.admin_client import Admin
from moldau.client.connector_access import may_see_details
from moldau.client.connector_secrets import restore_secrets
from moldau.client.pipeline.reports import ACTIVITY_PATH
from moldau.connect.runtime.api import rest_plugins
from moldau.connect.runtime.api.activity import activity
from moldau.connect.runtime.api.metrics import worker_metrics
from moldau.connect.runtime.api.rest_views import shown_config, shown_offsets, shown_trace, visible
from moldau.connect.runtime.api.snapshots import list_snapshots, request_snapshot
from moldau.connect.runtime.config import validate_config
from moldau.connect.runtime.config_files import from_json, texts
from moldau.connect.runtime.offsets.offset_admin import (
    ConnectorOffsetChange,
    OffsetsNotAltered,
    list_offsets,
    parse_offset_changes,
)
from moldau.connect.runtime.offsets.repair import RepairMode
from moldau.connect.runtime.plugins import is_same_plugin
from moldau.connect.runtime.tasks import TaskState
from moldau.connect.runtime.views import (
    ClusterHerderApi,
    ConnectorExists,
    ConnectorView,
    Herder,
    StorageUnavailable,
    TaskView,
    UnknownConnector,
)
from moldau.connect.runtime.worker import ConnectWorker
from moldau.connect.settings import BadSettings
from moldau.core.base.errors import ConfigError
from moldau.core.base.options import HIDDEN
from moldau.security.acl import AclOperation
from moldau.worker import log_levels
from moldau.worker.access import any_user, anyone, metrics_route, on_cluster, require_cluster
from moldau.worker.rest import RestError, RestHandler, RestRequest, RestResponse, RestRoute, route

_STATUSES: dict[type[Exception], int] = {
    UnknownConnector: 404,
    ConnectorExists: 409,
    OffsetsNotAltered: 500,
    StorageUnavailable: 503,
}
_PLAIN = " /:;,'"  # these characters need no escape in a header's quoted string


class RestApi:
    """Handles the REST requests of a worker. `worker_id` returns the address of its server.

    If the worker belongs to a cluster, set the attribute `cluster` before the server starts. That object manages all
    connectors except the ones that are defined in this worker's files.
    """

    def __init__(self, worker: ConnectWorker, worker_id: Callable[[], str]) -> None:
        self.cluster: ClusterHerderApi | None = None
        self._worker = worker
        self._worker_id = worker_id

    def routes(self) -> list[RestRoute]:
        """Return all routes of the API, each with the permission that it requires."""
        connector = "/connectors/{name}"
        reads: list[tuple[str, RestHandler]] = [
            ("/", self._root),
            ("/connectors", self._list),
            (connector, lambda request: self._info(self._get(request), request)),
            (f"{connector}/config", lambda request: shown_config(self._get(request), request.caller)),
            (f"{connector}/status", lambda request: self._status(self._get(request), request)),
            (f"{connector}/tasks", self._tasks),
            (f"{connector}/tasks/{{task}}/status", self._task_status),
            (f"{connector}/offsets", self._offsets),
            (f"{connector}/topics", self._topics),
            (f"{connector}/snapshots", self._snapshots),
            ("/connector-plugins", rest_plugins.list_plugins),
            ("/connector-plugins/{plugin}/config", rest_plugins.plugin_config),
            (ACTIVITY_PATH, lambda request: activity(self._views(), request.caller)),
        ]
        administration: list[tuple[str, str, RestHandler]] = [
            ("POST", "/connectors", self._create),
            ("DELETE", connector, self._delete),
            ("PUT", f"{connector}/config", lambda request: self._change(request, request.json_object())),
            ("PATCH", f"{connector}/config", self._patch_config),
            ("POST", f"{connector}/config/compare", self._compare),
            ("POST", f"{connector}/tasks/{{task}}/restart", self._restart_task),
            ("POST", f"{connector}/restart", self._restart),
            ("PUT", f"{connector}/pause", lambda request: self._set_state(request, TaskState.PAUSED, 202)),
            ("PUT", f"{connector}/resume", lambda request: self._set_state(request, TaskState.RUNNING, 202)),
            ("PUT", f"{connector}/stop", lambda request: self._set_state(request, TaskState.STOPPED, 204)),
            ("PATCH", f"{connector}/offsets", self._patch_offsets),
            ("DELETE", f"{connector}/offsets", lambda request: self._change_offsets(request, None)),
            ("POST", f"{connector}/repair", self._repair),
            ("POST", f"{connector}/snapshots", self._request_snapshot),
            ("PUT", f"{connector}/topics/reset", self._forget_topics),
            ("GET", "/admin/loggers", self._levels),
            ("GET", "/admin/loggers/{logger}", self._levels),
            ("PUT", "/admin/loggers/{logger}", self._set_level),
            ("PUT", "/connector-plugins/{plugin}/config/validate", self._validate),
        ]
        may_alter = on_cluster(AclOperation.ALTER)
        return [
            route("GET", "/health", self._health, anyone),
            metrics_route(worker_metrics(self._worker, lambda: self.cluster)),
            *(route("GET", path, self._translated(handler), any_user) for path, handler in reads),
            *(route(method, path, self._translated(handler), may_alter) for method, path, handler in administration),
        ]

    def _translated(self, handler: RestHandler) -> RestHandler:
        """Wrap a handler so that Connect's exceptions become HTTP errors, with secrets hidden."""

        def answer(request: RestRequest) -> Any:
            try:
                return handler(request)
            except tuple(_STATUSES) as error:
                raise RestError(_STATUSES[type(error)], str(error)) from None
            except BadSettings as error:
                lines = "\n".join(f"{name}: {why}" for name, why in error.problems.items())
                count = len(error.problems)
                text = f"Connector configuration is invalid and contains the following {count} error(s):\n{lines}"
                raise RestError(400, text) from None
            except ConfigError as error:
                given: Mapping[str, str] = {}
                with suppress(StorageUnavailable):
                    given = view.given if (view := self._view(request.path.get("name", ""))) else {}
                redactor = self._worker.settings.redactor(given, self._worker.connection.settings)
                raise RestError(400, redactor.without_known(str(error))) from None

        return answer

    def _herder(self, name: str) -> Herder:
        """Return the manager of the named connector: either this worker or the cluster."""
        return self._worker if self.cluster is None or name in self._worker.connectors else self.cluster

    def _view(self, name: str) -> ConnectorView | None:
        return self._herder(name).view(name)

    def _views(self) -> dict[str, ConnectorView]:
        return ({} if self.cluster is None else self.cluster.views()) | self._worker.views()

    def _find(self, request: RestRequest) -> ConnectorView | None:
        """Return the connector named in the request, or None if it does not exist or the caller may not see it."""
        view = self._view(request.path["name"])
        return view if view is not None and visible({view.name: view}, request.caller) else None

    def _get(self, request: RestRequest) -> ConnectorView:
        view = self._find(request)
        if view is None:
            raise UnknownConnector(f"Connector {request.path['name']} not found")
        return view

    def _with_secrets(self, given: Mapping[str, str]) -> tuple[dict[str, str], dict[str, str]]:
        """Replace hidden values in the settings by the stored secrets.

        Return the settings, and a problem for each secret that could not be restored.
        """
        stored = self._view(given.get("name", ""))
        return restore_secrets(given, {}) if stored is None else restore_secrets(given, stored.given, stored.passwords)

    def _complete(self, given: Mapping[str, str]) -> dict[str, str]:
        """Return the settings with hidden values replaced by the stored secrets, or raise BadSettings."""
        restored, problems = self._with_secrets(given)
        if problems:
            raise BadSettings(problems)
        return restored

    def _root(self, _request: RestRequest) -> Any:
        return {"version": __version__, "commit": "", "kafka_cluster_id": Admin(self._worker.connection).id()}

    def _health(self, _request: RestRequest) -> Any:
        if self.cluster is not None and (problem := self.cluster.problem):
            return RestResponse({"status": "unhealthy", "message": problem}, 500)
        return {"status": "healthy", "message": "Worker has completed startup and is ready to handle requests."}

    def _list(self, request: RestRequest) -> Any:
        shown = {"status": self._status, "info": self._info}
        expand = [value for name, value in request.query_pairs if name == "expand" and value in shown]
        connectors = visible(self._views(), request.caller)
        if not expand:
            return list(connectors)
        return {name: {part: shown[part](view, request) for part in expand} for name, view in connectors.items()}

    def _info(self, connector: ConnectorView, request: RestRequest) -> dict[str, Any]:
        return {
            "name": connector.name,
            "config": shown_config(connector, request.caller),
            "tasks": [{"connector": connector.name, "task": index} for index in range(len(connector.tasks))],
            "type": connector.type,
        }

    def _status(self, connector: ConnectorView, request: RestRequest) -> dict[str, Any]:
        tasks = [{"id": index, **self._state(connector, task, request)} for index, task in enumerate(connector.tasks)]
        state = self._state(connector, connector, request)
        if (warning := self._worker.storage_warning(connector.name)) and may_see_details(request.caller):
            state.setdefault("trace", warning)
        return {"name": connector.name, "connector": state, "tasks": tasks, "type": connector.type}

    def _state(self, connector: ConnectorView, part: ConnectorView | TaskView, request: RestRequest) -> dict[str, Any]:
        """Return the status JSON of `part`, which is the connector itself or one of its tasks."""
        worker_id = part.worker_id if connector.worker_id else self._worker_id()
        state = {"state": part.state, "worker_id": worker_id, "version": connector.kind and connector.kind.version}
        if isinstance(part, TaskView) and part.progress.wait:
            state["moldau_wait"] = part.progress.wait
        return {**state, "trace": shown_trace(part, request.caller)} if part.trace else state

    def _create(self, request: RestRequest) -> RestResponse:
        body = request.json()
        state = TaskState.RUNNING
        if isinstance(body, dict) and "initial_state" in body:
            asked = str(body.pop("initial_state")).upper()
            if asked not in ("RUNNING", "PAUSED", "STOPPED"):
                raise RestError(400, f"initial_state must be RUNNING, PAUSED or STOPPED, not {asked!r}")
            state = TaskState(asked)
        given = self._complete(from_json(body, "the request"))
        self._herder(given.get("name", "")).add(given, state)
        return self._stored(given, request, is_new=True)

    def _stored(self, given: Mapping[str, str], request: RestRequest, *, is_new: bool) -> RestResponse:
        """Return the response to a request that has created or updated a connector."""
        name = self._worker.settings.resolve({"name": given["name"]})["name"]
        info = self._info(self._get(request._replace(path={"name": name})), request)
        location = {"Location": f"/connectors/{quote(name, safe='')}"} if is_new else {}
        return RestResponse(info, 201 if is_new else 200, headers=location | self._warning(name))

    def _warning(self, name: str) -> dict[str, str]:
        """Return a `Warning` header if the connector's last change was not saved.

        The warning cannot go in the body, because Java clients reject unknown fields.
        """
        warning = self._worker.storage_warning(name)
        return {"Warning": f'299 - "{quote(warning, safe=_PLAIN)}"'} if warning else {}

    def _patch_config(self, request: RestRequest) -> RestResponse:
        # Apply the patch to the settings as the caller sees them, with secrets hidden. Otherwise a caller could change
        # only a server's address, and the connector would send the stored secret to that server.
        changed = {**shown_config(self._get(request), request.caller), **request.json_object()}
        return self._change(request, {name: value for name, value in changed.items() if value is not None})

    def _compare(self, request: RestRequest) -> Any:
        """List the submitted settings that equal the stored values.

        `moldau apply` cannot read stored secrets, so it uses this to find out whether they have changed.
        """
        stored = self._get(request).given
        given = texts(request.json_object(), "the request")
        equal = [
            name for name in given if name in stored and compare_digest(stored[name].encode(), given[name].encode())
        ]
        return {"equal": equal}

    def _change(self, request: RestRequest, config: dict[str, Any]) -> RestResponse:
        """Create or update the connector that the request's path names, with the settings in `config`."""
        name = request.path["name"]
        given = texts(config, "the request")
        if given.setdefault("name", name) != name:
            raise RestError(
                400,
                f"Connector name configuration ({given['name']}) doesn't match connector name in the URL ({name})",
            )
        return self._stored(given, request, is_new=self._herder(name).change(self._complete(given)))

    def _delete(self, request: RestRequest) -> RestResponse:
        name = request.path["name"]
        self._herder(name).delete(name)
        return RestResponse(status=204, headers=self._warning(name))

    def _set_state(self, request: RestRequest, state: TaskState, status: int) -> RestResponse:
        name = request.path["name"]
        self._herder(name).set_state(name, state)
        return RestResponse(status=status, headers=self._warning(name))

    def _restart(self, request: RestRequest) -> RestResponse:
        tasks = request.query.get("includeTasks", "false").lower() == "true"
        only_failed = request.query.get("onlyFailed", "false").lower() == "true"
        name = request.path["name"]
        self._herder(name).restart(name, tasks=tasks, only_failed=only_failed)
        if not tasks and not only_failed:
            return RestResponse(status=204)
        return RestResponse(self._status(self._get(request), request), 202)

    def _tasks(self, request: RestRequest) -> Any:
        connector = self._get(request)
        return [
            {"id": {"connector": connector.name, "task": index}, "config": shown_config(connector, request.caller)}
            for index in range(len(connector.tasks))
        ]

    def _task(self, request: RestRequest, refusal: str) -> tuple[ConnectorView, int]:
        """Return the connector and task number in the request's path. Raise a 404 error if there is no such task."""
        connector = self._get(request)
        number = request.path["task"]
        if not number.isdecimal() or int(number) >= len(connector.tasks):
            raise RestError(404, f"{refusal} {connector.name}-{number}")
        return connector, int(number)

    def _task_status(self, request: RestRequest) -> Any:
        connector, index = self._task(request, "No status found for task")
        return {"id": index, **self._state(connector, connector.tasks[index], request)}

    def _restart_task(self, request: RestRequest) -> RestResponse:
        connector, index = self._task(request, "Unknown task:")
        self._herder(connector.name).restart_task(connector.name, index)
        return RestResponse(status=204)

    def _offsets(self, request: RestRequest) -> Any:
        connector = self._get(request)
        settings = self._worker.settings
        if not may_see_details(request.caller):
            require_cluster(request, AclOperation.DESCRIBE_CONFIGS)
        # Kafka Connect requires one of these settings of every sink.
        is_sink = (
            connector.type == "sink" if connector.kind else bool(connector.given.keys() & {"topics", "topics.regex"})
        )
        name = connector.name
        if "node" in connector.given and not is_sink:
            name = validate_config(connector.given, settings).instance
        offsets = list_offsets(name, settings, self._worker.connection, is_source=not is_sink)
        return {"offsets": shown_offsets(offsets)}

    def _patch_offsets(self, request: RestRequest) -> Any:
        changes = parse_offset_changes(request.json())
        if HIDDEN in str(changes):
            raise RestError(400, f"the offsets contain the placeholder {HIDDEN}; replace it with the secret itself")
        return self._change_offsets(request, changes)

    def _change_offsets(self, request: RestRequest, changes: list[ConnectorOffsetChange] | None) -> Any:
        name = request.path["name"]
        self._herder(name).change_offsets(name, changes)
        done = "reset" if changes is None else "altered"
        return {"message": f"The offsets for this connector have been {done} successfully"}

    def _repair(self, request: RestRequest) -> Any:
        """Stop a connector, repair its offsets, and then return it to its previous state."""
        mode = request.json_object().get("mode", "reread")
        if mode not in get_args(RepairMode):
            raise RestError(400, f"mode must be one of {', '.join(get_args(RepairMode))}")
        view = self._get(request)
        herder = self._herder(view.name)
        state = view.state if view.state in (TaskState.PAUSED, TaskState.STOPPED) else TaskState.RUNNING
        herder.set_state(view.name, TaskState.STOPPED)
        try:
            outcome = herder.repair(view.name, mode)
        finally:
            herder.set_state(view.name, state)
        return {"message": outcome if state is TaskState.RUNNING else f"{outcome}. It waits until you resume it"}

    def _request_snapshot(self, request: RestRequest) -> RestResponse:
        view = self._get(request)
        return request_snapshot(self._herder(view.name), view, request.json_object())

    def _snapshots(self, request: RestRequest) -> Any:
        view = self._get(request)
        if not may_see_details(request.caller):
            require_cluster(request, AclOperation.DESCRIBE_CONFIGS)
        return list_snapshots(view)

    def _topics(self, request: RestRequest) -> Any:
        view = self._find(request)
        return {request.path["name"]: {"topics": sorted(view.topics) if view is not None else []}}

    def _forget_topics(self, request: RestRequest) -> RestResponse:
        name = request.path["name"]
        self._herder(name).forget_topics(name)
        return RestResponse(status=202)

    def _validate(self, request: RestRequest) -> Any:
        plugin = request.path["plugin"]
        given = texts(request.json_object(), "the request")
        if not is_same_plugin(given.setdefault("connector.class", plugin), plugin):
            raise RestError(
                400, f"Included connector type {given['connector.class']} does not match request type {plugin}"
            )
        settings = rest_plugins.connector_settings(plugin)
        restored, problems = self._with_secrets(given)
        try:
            validate_config(restored, self._worker.settings)
        except BadSettings as bad:
            problems = {**bad.problems, **problems}
        return rest_plugins.validation(plugin, settings, given, problems)

    def _levels(self, request: RestRequest) -> Any:
        if self.cluster is not None:
            self.cluster.read_levels()
        return log_levels.level(request.path["logger"]) if request.path else log_levels.levels()

    def _set_level(self, request: RestRequest) -> Any:
        name = request.path["logger"]
        level = request.json_object().get("level")
        if level is None:
            raise RestError(400, "Desired 'level' parameter was not specified in request.")
        changed = log_levels.set_level(name, str(level))
        if request.query.get("scope", "").lower() != "cluster":
            return changed
        if self.cluster is not None:
            self.cluster.set_level(name, str(level).upper())
        return RestResponse(status=204)
