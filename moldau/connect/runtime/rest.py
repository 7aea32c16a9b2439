"""The REST API of Kafka Connect, for the connectors of one worker. Tools written for it work unchanged.

    GET    /  /health  /connectors[?expand=status&expand=info]  /connector-plugins[/{plugin}/config]  /metrics
    POST   /connectors                                           GET    /activity (our own)
    GET    /connectors/{name}[/config|/status|/tasks|/tasks/{n}/status|/offsets|/topics]
    PUT    /connectors/{name}/config|/pause|/resume|/stop|/topics/reset
    PATCH  /connectors/{name}/config|/offsets                    DELETE /connectors/{name}[/offsets]
    POST   /connectors/{name}/restart|/tasks/{n}/restart
    PUT    /connector-plugins/{plugin}/config/validate           POST   /connectors/{name}/config/compare (our own)
    GET    /admin/loggers[/{logger}]                             PUT    /admin/loggers/{logger}

Responses have `[hidden]` in place of secrets, and config provider references as they were written. With logins, GET
shows the caller's own connectors (see `rest_views`), and everything else needs ALTER on the cluster.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from hmac import compare_digest
from typing import Any

from moldau import __version__
from moldau.client.admin.admin_client import Admin
from moldau.client.connector_access import may_see_details
from moldau.client.connector_secrets import hide_secrets, hide_value, restore_secrets
from moldau.connect.connector import Connector, SourceConnector
from moldau.connect.runtime.activity import activity_route
from moldau.connect.runtime.config import SinkSettings, SourceSettings, validate_config
from moldau.connect.runtime.config_files import from_json, texts
from moldau.connect.runtime.offset_admin import ConnectorOffsetChange, list_offsets, parse_offset_changes
from moldau.connect.runtime.plugins import find, is_same_plugin, loadable
from moldau.connect.runtime.rest_views import shown_config, shown_offsets, shown_trace, visible
from moldau.connect.runtime.tasks import TaskState, WorkerTask
from moldau.connect.runtime.worker import ConnectorExists, ConnectWorker, UnknownConnector, WorkerConnector
from moldau.connect.settings import TYPE_NAMES, BadSettings, Secret, Setting, declared, password_names
from moldau.core.base.errors import ConfigError
from moldau.core.base.options import HIDDEN
from moldau.core.base.prometheus import Gauges, Sample
from moldau.security.acl import AclOperation
from moldau.worker import log_levels
from moldau.worker.access import any_user, anyone, metrics_route, on_cluster, require_cluster
from moldau.worker.rest import RestError, RestHandler, RestRequest, RestResponse, RestRoute, route


class RestApi:
    """`routes` are for a RestServer; `worker_id` is its address."""

    def __init__(self, worker: ConnectWorker, worker_id: Callable[[], str]) -> None:
        self._worker = worker
        self._worker_id = worker_id
        self._metrics = _metrics(worker)

    def routes(self) -> list[RestRoute]:
        one = "/connectors/{name}"
        reads: list[tuple[str, RestHandler]] = [
            ("/", self._root),
            ("/connectors", self._list),
            (one, lambda request: self._info(self._get(request), request)),
            (f"{one}/config", lambda request: shown_config(self._get(request).config, request.caller)),
            (f"{one}/status", lambda request: self._status(self._get(request), request)),
            (f"{one}/tasks", self._tasks),
            (f"{one}/tasks/{{task}}/status", self._task_status),
            (f"{one}/offsets", self._offsets),
            (f"{one}/topics", self._topics),
            ("/connector-plugins", self._plugins),
            ("/connector-plugins/{plugin}/config", self._plugin_config),
        ]
        administration: list[tuple[str, str, RestHandler]] = [
            ("POST", "/connectors", self._create),
            ("DELETE", one, self._delete),
            ("PUT", f"{one}/config", self._put_config),
            ("PATCH", f"{one}/config", self._patch_config),
            ("POST", f"{one}/config/compare", self._compare),
            ("POST", f"{one}/tasks/{{task}}/restart", self._restart_task),
            ("POST", f"{one}/restart", self._restart),
            ("PUT", f"{one}/pause", lambda request: self._set_state(request, TaskState.PAUSED, 202)),
            ("PUT", f"{one}/resume", lambda request: self._set_state(request, TaskState.RUNNING, 202)),
            ("PUT", f"{one}/stop", lambda request: self._set_state(request, TaskState.STOPPED, 204)),
            ("PATCH", f"{one}/offsets", self._patch_offsets),
            ("DELETE", f"{one}/offsets", lambda request: self._change_offsets(request, None)),
            ("PUT", f"{one}/topics/reset", self._forget_topics),
            ("GET", "/admin/loggers", lambda _: log_levels.levels()),
            ("GET", "/admin/loggers/{logger}", lambda request: log_levels.level(request.path["logger"])),
            ("PUT", "/admin/loggers/{logger}", _set_level),
            ("PUT", "/connector-plugins/{plugin}/config/validate", self._validate),
        ]
        may_alter = on_cluster(AclOperation.ALTER)
        return [
            route("GET", "/health", self._health, anyone),
            metrics_route(self._metrics),
            activity_route(self._worker),
            *(route("GET", path, self._translated(handler), any_user) for path, handler in reads),
            *(route(method, path, self._translated(handler), may_alter) for method, path, handler in administration),
        ]

    def _translated(self, handler: RestHandler) -> RestHandler:
        def answer(request: RestRequest) -> Any:
            try:
                return handler(request)
            except UnknownConnector as error:
                raise RestError(404, str(error)) from None
            except ConnectorExists as error:
                raise RestError(409, str(error)) from None
            except BadSettings as error:
                lines = "\n".join(f"{name}: {why}" for name, why in error.problems.items())
                count = len(error.problems)
                text = f"Connector configuration is invalid and contains the following {count} error(s):\n{lines}"
                raise RestError(400, text) from None
            except ConfigError as error:
                running = self._worker.connectors.get(request.path.get("name", ""))
                given = running.config.given if running else {}
                redactor = self._worker.settings.redactor(given, self._worker.connection.settings)
                raise RestError(400, redactor.without_known(str(error))) from None

        return answer

    def _find(self, request: RestRequest) -> WorkerConnector | None:
        """A connector that the caller may not see looks like one that does not exist."""
        name = request.path["name"]
        found = self._worker.connectors.get(name)
        return found if found is not None and visible({name: found}, request.caller) else None

    def _get(self, request: RestRequest) -> WorkerConnector:
        found = self._find(request)
        if found is None:
            raise UnknownConnector(f"Connector {request.path['name']} not found")
        return found

    def _with_secrets(self, given: Mapping[str, str]) -> tuple[dict[str, str], dict[str, str]]:
        """`given` with the stored secrets in place of hidden ones, and the problems of those that stay hidden."""
        running = self._worker.connectors.get(given.get("name", ""))
        if running is None:
            return restore_secrets(given, {})
        return restore_secrets(given, running.config.given, password_names(running.config.kind))

    def _complete(self, given: Mapping[str, str]) -> dict[str, str]:
        restored, problems = self._with_secrets(given)
        if problems:
            raise BadSettings(problems)
        return restored

    def _root(self, _request: RestRequest) -> Any:
        return {"version": __version__, "commit": "", "kafka_cluster_id": Admin(self._worker.connection).id()}

    def _health(self, _request: RestRequest) -> Any:
        return {"status": "healthy", "message": "Worker has completed startup and is ready to handle requests."}

    def _list(self, request: RestRequest) -> Any:
        shown = {"status": self._status, "info": self._info}
        expand = [value for name, value in request.query_pairs if name == "expand" and value in shown]
        connectors = visible(self._worker.connectors, request.caller)
        if not expand:
            return list(connectors)
        return {name: {each: shown[each](one, request) for each in expand} for name, one in connectors.items()}

    def _info(self, running: WorkerConnector, request: RestRequest) -> dict[str, Any]:
        config = running.config
        return {
            "name": config.name,
            "config": shown_config(config, request.caller),
            "tasks": [{"connector": config.name, "task": index} for index in range(len(running.tasks))],
            "type": _type(config.kind),
        }

    def _status(self, running: WorkerConnector, request: RestRequest) -> dict[str, Any]:
        config = running.config
        return {
            "name": config.name,
            "connector": {"state": running.state, "worker_id": self._worker_id(), "version": config.kind.version},
            "tasks": [self._one_task(config.kind, index, task, request) for index, task in enumerate(running.tasks)],
            "type": _type(config.kind),
        }

    def _one_task(self, kind: type[Connector], index: int, task: WorkerTask, request: RestRequest) -> dict[str, Any]:
        found = {"id": index, "state": task.state, "worker_id": self._worker_id(), "version": kind.version}
        return {**found, "trace": shown_trace(task, request.caller)} if task.trace else found

    def _create(self, request: RestRequest) -> RestResponse:
        body = request.json()
        state = TaskState.RUNNING
        if isinstance(body, dict) and "initial_state" in body:
            asked = str(body.pop("initial_state")).upper()
            if asked not in ("RUNNING", "PAUSED", "STOPPED"):
                raise RestError(400, f"initial_state must be RUNNING, PAUSED or STOPPED, not {asked!r}")
            state = TaskState(asked)
        running = self._worker.create(self._complete(from_json(body, "the request")), state)
        return RestResponse(self._info(running, request), 201, headers={"Location": _location(running.config.name)})

    def _put_config(self, request: RestRequest) -> RestResponse:
        return self._change(request, _object(request))

    def _patch_config(self, request: RestRequest) -> RestResponse:
        # The secrets are hidden first, so that a patch cannot send them to another address either.
        changed = {**shown_config(self._get(request).config, request.caller), **_object(request)}
        return self._change(request, {name: value for name, value in changed.items() if value is not None})

    def _compare(self, request: RestRequest) -> Any:
        """Which of the given settings the connector has with the same value: `moldau apply` cannot see its secrets."""
        stored, given = self._get(request).config.given, texts(_object(request), "the request")
        return {
            "equal": [
                name
                for name, value in given.items()
                if name in stored and compare_digest(stored[name].encode(), value.encode())
            ]
        }

    def _change(self, request: RestRequest, config: dict[str, Any]) -> RestResponse:
        name, given = request.path["name"], texts(config, "the request")
        if given.setdefault("name", name) != name:
            raise RestError(
                400,
                f"Connector name configuration ({given['name']}) doesn't match connector name in the URL ({name})",
            )
        is_new = self._worker.change(self._complete(given))
        headers = {"Location": _location(name)} if is_new else {}
        return RestResponse(self._info(self._worker.get(name), request), 201 if is_new else 200, headers=headers)

    def _delete(self, request: RestRequest) -> RestResponse:
        self._worker.delete(request.path["name"])
        return RestResponse(status=204)

    def _set_state(self, request: RestRequest, state: TaskState, status: int) -> RestResponse:
        self._worker.set_state(request.path["name"], state)
        return RestResponse(status=status)

    def _restart(self, request: RestRequest) -> RestResponse:
        tasks = request.query.get("includeTasks", "false").lower() == "true"
        only_failed = request.query.get("onlyFailed", "false").lower() == "true"
        name = request.path["name"]
        self._worker.restart(name, tasks=tasks, only_failed=only_failed)
        if not tasks and not only_failed:
            return RestResponse(status=204)
        return RestResponse(self._status(self._worker.get(name), request), 202)

    def _tasks(self, request: RestRequest) -> Any:
        running = self._get(request)
        name = running.config.name
        return [
            {"id": {"connector": name, "task": index}, "config": shown_config(running.config, request.caller)}
            for index in range(len(running.tasks))
        ]

    def _task(self, request: RestRequest, refusal: str) -> tuple[WorkerConnector, int]:
        running = self._get(request)
        number = request.path["task"]
        if not number.isdecimal() or int(number) >= len(running.tasks):
            raise RestError(404, f"{refusal} {running.config.name}-{number}")
        return running, int(number)

    def _task_status(self, request: RestRequest) -> Any:
        running, index = self._task(request, "No status found for task")
        return self._one_task(running.config.kind, index, running.tasks[index], request)

    def _restart_task(self, request: RestRequest) -> RestResponse:
        running, index = self._task(request, "Unknown task:")
        self._worker.restart_task(running.config.name, index)
        return RestResponse(status=204)

    def _offsets(self, request: RestRequest) -> Any:
        config = self._get(request).config
        if not may_see_details(request.caller):
            require_cluster(request, AclOperation.DESCRIBE_CONFIGS)
        return {"offsets": shown_offsets(list_offsets(config, self._worker.settings, self._worker.connection))}

    def _patch_offsets(self, request: RestRequest) -> Any:
        changes = parse_offset_changes(request.json())
        if HIDDEN in str(changes):
            raise RestError(400, f"the offsets need the secret itself in place of {HIDDEN}")
        return self._change_offsets(request, changes)

    def _change_offsets(self, request: RestRequest, changes: list[ConnectorOffsetChange] | None) -> Any:
        self._worker.change_offsets(request.path["name"], changes)
        done = "reset" if changes is None else "altered"
        return {"message": f"The offsets for this connector have been {done} successfully"}

    def _topics(self, request: RestRequest) -> Any:
        found = self._find(request)
        return {request.path["name"]: {"topics": sorted(found.topics) if found is not None else []}}

    def _forget_topics(self, request: RestRequest) -> RestResponse:
        found = self._worker.connectors.get(request.path["name"])
        if found is not None:
            found.forget_topics()
        return RestResponse(status=202)

    def _plugins(self, _request: RestRequest) -> Any:
        return [{"class": each.name, "type": _type(kind), "version": kind.version} for each, kind in loadable()]

    def _plugin_config(self, request: RestRequest) -> Any:
        plugin = request.path["plugin"]
        if ":" in plugin:  # MODULE:CLASS, and importing a module runs it
            require_cluster(request, AclOperation.ALTER)
        return [_definition(setting, index) for index, setting in enumerate(_settings_of(plugin))]

    def _validate(self, request: RestRequest) -> Any:
        plugin = request.path["plugin"]
        given = texts(_object(request), "the request")
        if not is_same_plugin(given.setdefault("connector.class", plugin), plugin):
            raise RestError(
                400, f"Included connector type {given['connector.class']} does not match request type {plugin}"
            )
        settings = _settings_of(plugin)
        restored, problems = self._with_secrets(given)
        try:
            validate_config(restored, self._worker.settings)
        except BadSettings as bad:
            problems = {**bad.problems, **problems}
        given = hide_secrets(given, [setting.name for setting in settings if setting.type is Secret])
        names = {setting.name for setting in settings}
        answer: list[dict[str, Any]] = [
            {
                "definition": _definition(setting, index),
                "value": _value(setting.name, given.get(setting.name, _default(setting)), problems),
            }
            for index, setting in enumerate(settings)
        ]
        answer += [
            {"definition": None, "value": _value(name, given.get(name), problems)} for name in problems.keys() - names
        ]
        return {"name": plugin, "error_count": len(problems), "groups": [], "configs": answer}


def _set_level(request: RestRequest) -> Any:
    level = _object(request).get("level")
    if level is None:
        raise RestError(400, "Desired 'level' parameter was not specified in request.")
    return log_levels.set_level(request.path["logger"], str(level))


def _object(request: RestRequest) -> dict[str, Any]:
    body = request.json()
    if not isinstance(body, dict):
        raise RestError(400, "the request's body is not a JSON object")
    return body


def _location(name: str) -> str:
    from urllib.parse import quote

    return f"/connectors/{quote(name, safe='')}"


def _type(kind: type[Connector]) -> str:
    return "source" if issubclass(kind, SourceConnector) else "sink"


def _settings_of(plugin: str) -> list[Setting[Any]]:
    try:
        kind = find(plugin)
    except BadSettings:
        raise RestError(404, f"Unknown plugin {plugin}.") from None
    common = SourceSettings if issubclass(kind, SourceConnector) else SinkSettings
    return [*declared(common).values(), *declared(kind).values()]


def _default(setting: Setting[Any]) -> str | None:
    if setting.required or setting.default is None:
        return None
    if isinstance(setting.default, list):
        return ",".join(setting.default)
    if isinstance(setting.default, bool):
        return str(setting.default).lower()
    return HIDDEN if setting.type is Secret else hide_value(setting.name, str(setting.default))


def _definition(setting: Setting[Any], order: int) -> dict[str, Any]:
    return {
        "name": setting.name,
        "type": TYPE_NAMES[setting.type],
        "required": setting.required,
        "default_value": _default(setting),
        "importance": "HIGH" if setting.required else "MEDIUM",
        "documentation": setting.doc,
        "group": None,
        "order_in_group": order,
        "width": "NONE",
        "display_name": setting.name,
        "dependents": [],
    }


def _value(name: str, value: str | None, problems: dict[str, str]) -> dict[str, Any]:
    errors = [problems[name]] if name in problems else []
    return {"name": name, "value": value, "recommended_values": [], "errors": errors, "visible": True}


def _metrics(worker: ConnectWorker) -> Gauges:
    def tasks() -> Iterator[tuple[dict[str, str], WorkerTask]]:
        for name, running in worker.connectors.items():
            for index, task in enumerate(running.tasks):
                yield {"connector": name, "task": str(index)}, task

    def each(read: Callable[[WorkerTask], int]) -> Callable[[], Iterator[Sample]]:
        return lambda: (Sample(labels, read(task)) for labels, task in tasks())

    metrics = Gauges()
    for name, text, read in (
        ("records", "Records stored in topics, or in the target.", lambda task: task.records),
        ("skipped_records", "Records skipped because of errors.tolerance.", lambda task: task.skipped),
        ("restarts", "Starts after a failure.", lambda task: task.restarts),
        ("running", "1 while the task runs.", lambda task: int(task.state is TaskState.RUNNING)),
    ):
        metrics.add(f"moldau_connect_{name}", text, each(read))
    metrics.add(
        "moldau_connect_events",
        "Counters that the connectors report.",
        lambda: (Sample({**labels, "event": event}, n) for labels, task in tasks() for event, n in task.counts.items()),
    )
    metrics.add(
        "moldau_connect_task_gauge",
        "Gauges that the connectors report.",
        lambda: (
            Sample({**labels, "gauge": name}, n) for labels, task in tasks() for name, n in dict(task.gauges).items()
        ),
    )
    return metrics
