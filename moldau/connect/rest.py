"""The REST API of Kafka Connect, for the connectors of one worker. Tools made for it work unchanged.

    GET    /  /health  /connectors[?expand=status&expand=info]  /connector-plugins[/{plugin}/config]  /metrics
    POST   /connectors
    GET    /connectors/{name}[/config|/status|/tasks|/tasks/{n}/status|/offsets|/topics]
    PUT    /connectors/{name}/config|/pause|/resume|/stop|/topics/reset
    PATCH  /connectors/{name}/config|/offsets                    DELETE /connectors/{name}[/offsets]
    POST   /connectors/{name}/restart|/tasks/{n}/restart
    PUT    /connector-plugins/{plugin}/config/validate
    GET    /admin/loggers[/{logger}]                             PUT    /admin/loggers/{logger}

Passwords that config providers give are never shown: a configuration is returned as it was written.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any

from moldau import __version__
from moldau.client.admin import Cluster
from moldau.connect.config import SinkSettings, SourceSettings, check
from moldau.connect.config_files import from_json, texts
from moldau.connect.connector import Connector, SourceConnector
from moldau.connect.offsets import Change, changes_of, shown
from moldau.connect.plugins import BUILT_IN, find
from moldau.connect.settings import TYPE_NAMES, BadSettings, Setting, declared
from moldau.connect.tasks import State, Task
from moldau.connect.worker import AlreadyThere, Running, UnknownConnector, Worker
from moldau.core.base.errors import ConfigError
from moldau.core.base.prometheus import CONTENT_TYPE, Gauges, Sample
from moldau.worker import loggers
from moldau.worker.http import Handler, Refused, Reply, Request, Route, route


class RestApi:
    """`routes` are for an HttpListener; `worker_id` is its address."""

    def __init__(self, worker: Worker, worker_id: Callable[[], str]) -> None:
        self._worker = worker
        self._worker_id = worker_id
        self._metrics = _metrics(worker)

    def routes(self) -> list[Route]:
        one = "/connectors/{name}"
        routes: list[tuple[str, str, Handler]] = [
            ("GET", "/", self._root),
            ("GET", "/health", self._health),
            ("GET", "/metrics", lambda _: Reply(self._metrics.text().encode(), content_type=CONTENT_TYPE)),
            ("GET", "/connectors", self._list),
            ("POST", "/connectors", self._create),
            ("GET", one, lambda request: self._info(self._get(request))),
            ("DELETE", one, self._delete),
            ("GET", f"{one}/config", lambda request: self._get(request).config.given),
            ("PUT", f"{one}/config", self._put_config),
            ("PATCH", f"{one}/config", self._patch_config),
            ("GET", f"{one}/status", lambda request: self._status(self._get(request))),
            ("GET", f"{one}/tasks", self._tasks),
            ("GET", f"{one}/tasks/{{task}}/status", self._task_status),
            ("POST", f"{one}/tasks/{{task}}/restart", self._restart_task),
            ("POST", f"{one}/restart", self._restart),
            ("PUT", f"{one}/pause", lambda request: self._set_state(request, State.PAUSED, 202)),
            ("PUT", f"{one}/resume", lambda request: self._set_state(request, State.RUNNING, 202)),
            ("PUT", f"{one}/stop", lambda request: self._set_state(request, State.STOPPED, 204)),
            ("GET", f"{one}/offsets", self._offsets),
            ("PATCH", f"{one}/offsets", lambda request: self._change_offsets(request, changes_of(request.json()))),
            ("DELETE", f"{one}/offsets", lambda request: self._change_offsets(request, None)),
            ("GET", f"{one}/topics", self._topics),
            ("PUT", f"{one}/topics/reset", self._forget_topics),
            ("GET", "/admin/loggers", lambda _: loggers.levels()),
            ("GET", "/admin/loggers/{logger}", lambda request: loggers.level(request.path["logger"])),
            ("PUT", "/admin/loggers/{logger}", _set_level),
            ("GET", "/connector-plugins", self._plugins),
            ("GET", "/connector-plugins/{plugin}/config", self._plugin_config),
            ("PUT", "/connector-plugins/{plugin}/config/validate", self._validate),
        ]
        return [route(method, path, _translated(handler)) for method, path, handler in routes]

    def _get(self, request: Request) -> Running:
        return self._worker.get(request.path["name"])

    def _root(self, _request: Request) -> Any:
        return {"version": __version__, "commit": "", "kafka_cluster_id": Cluster(self._worker.connection).id()}

    def _health(self, _request: Request) -> Any:
        return {"status": "healthy", "message": "Worker has completed startup and is ready to handle requests."}

    def _list(self, request: Request) -> Any:
        shown = {"status": self._status, "info": self._info}
        expand = [value for name, value in request.query_pairs if name == "expand" and value in shown]
        if not expand:
            return list(self._worker.connectors)
        return {name: {each: shown[each](one) for each in expand} for name, one in self._worker.connectors.items()}

    def _info(self, running: Running) -> dict[str, Any]:
        config = running.config
        return {
            "name": config.name,
            "config": config.given,
            "tasks": [{"connector": config.name, "task": index} for index in range(len(running.tasks))],
            "type": _type(config.kind),
        }

    def _status(self, running: Running) -> dict[str, Any]:
        config = running.config
        return {
            "name": config.name,
            "connector": {"state": running.state, "worker_id": self._worker_id(), "version": config.kind.version},
            "tasks": [self._one_task(config.kind, index, task) for index, task in enumerate(running.tasks)],
            "type": _type(config.kind),
        }

    def _one_task(self, kind: type[Connector], index: int, task: Task) -> dict[str, Any]:
        found = {"id": index, "state": task.state, "worker_id": self._worker_id(), "version": kind.version}
        return {**found, "trace": task.trace} if task.trace else found

    def _create(self, request: Request) -> Reply:
        body = request.json()
        state = State.RUNNING
        if isinstance(body, dict) and "initial_state" in body:
            asked = str(body.pop("initial_state")).upper()
            if asked not in ("RUNNING", "PAUSED", "STOPPED"):
                raise Refused(400, f"initial_state {asked!r} is none of RUNNING, PAUSED, STOPPED")
            state = State(asked)
        running = self._worker.create(from_json(body, "the request"), state)
        return Reply(self._info(running), 201, headers={"Location": _location(running.config.name)})

    def _put_config(self, request: Request) -> Reply:
        return self._change(request.path["name"], _object(request))

    def _patch_config(self, request: Request) -> Reply:
        running = self._get(request)
        changed = {**running.config.given, **_object(request)}
        return self._change(running.config.name, {name: value for name, value in changed.items() if value is not None})

    def _change(self, name: str, config: dict[str, Any]) -> Reply:
        given = texts(config, "the request")
        if given.setdefault("name", name) != name:
            raise Refused(
                400,
                f"Connector name configuration ({given['name']}) doesn't match connector name in the URL ({name})",
            )
        is_new = self._worker.change(given)
        headers = {"Location": _location(name)} if is_new else {}
        return Reply(self._info(self._worker.get(name)), 201 if is_new else 200, headers=headers)

    def _delete(self, request: Request) -> Reply:
        self._worker.delete(request.path["name"])
        return Reply(status=204)

    def _set_state(self, request: Request, state: State, status: int) -> Reply:
        self._worker.set_state(request.path["name"], state)
        return Reply(status=status)

    def _restart(self, request: Request) -> Reply:
        tasks = request.query.get("includeTasks", "false").lower() == "true"
        only_failed = request.query.get("onlyFailed", "false").lower() == "true"
        name = request.path["name"]
        self._worker.restart(name, tasks=tasks, only_failed=only_failed)
        if not tasks and not only_failed:
            return Reply(status=204)
        return Reply(self._status(self._worker.get(name)), 202)

    def _tasks(self, request: Request) -> Any:
        running = self._get(request)
        name = running.config.name
        return [
            {"id": {"connector": name, "task": index}, "config": running.config.given}
            for index in range(len(running.tasks))
        ]

    def _task(self, request: Request, refusal: str) -> tuple[Running, int]:
        running = self._get(request)
        number = request.path["task"]
        if not number.isdecimal() or int(number) >= len(running.tasks):
            raise Refused(404, f"{refusal} {running.config.name}-{number}")
        return running, int(number)

    def _task_status(self, request: Request) -> Any:
        running, index = self._task(request, "No status found for task")
        return self._one_task(running.config.kind, index, running.tasks[index])

    def _restart_task(self, request: Request) -> Reply:
        running, index = self._task(request, "Unknown task:")
        self._worker.restart_task(running.config.name, index)
        return Reply(status=204)

    def _offsets(self, request: Request) -> Any:
        return {"offsets": shown(self._get(request).config, self._worker.settings, self._worker.connection)}

    def _change_offsets(self, request: Request, changes: list[Change] | None) -> Any:
        self._worker.change_offsets(request.path["name"], changes)
        done = "reset" if changes is None else "altered"
        return {"message": f"The offsets for this connector have been {done} successfully"}

    def _topics(self, request: Request) -> Any:
        name = request.path["name"]
        found = self._worker.connectors.get(name)
        return {name: {"topics": sorted(found.topics) if found is not None else []}}

    def _forget_topics(self, request: Request) -> Reply:
        found = self._worker.connectors.get(request.path["name"])
        if found is not None:
            found.forget_topics()
        return Reply(status=202)

    def _plugins(self, _request: Request) -> Any:
        found = [(plugin.name, find(plugin.name)) for plugin in BUILT_IN]
        return [{"class": name, "type": _type(kind), "version": kind.version} for name, kind in found]

    def _plugin_config(self, request: Request) -> Any:
        return [_definition(setting, index) for index, setting in enumerate(_settings_of(request.path["plugin"]))]

    def _validate(self, request: Request) -> Any:
        plugin = request.path["plugin"]
        given = texts(_object(request), "the request")
        if not _is_same_plugin(given.setdefault("connector.class", plugin), plugin):
            raise Refused(
                400, f"Included connector type {given['connector.class']} does not match request type {plugin}"
            )
        settings = _settings_of(plugin)
        problems: dict[str, str] = {}
        try:
            check(given, self._worker.settings)
        except BadSettings as bad:
            problems = bad.problems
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


def _set_level(request: Request) -> Any:
    level = _object(request).get("level")
    if level is None:
        raise Refused(400, "Desired 'level' parameter was not specified in request.")
    return loggers.set_level(request.path["logger"], str(level))


def _translated(handler: Handler) -> Handler:
    def answer(request: Request) -> Any:
        try:
            return handler(request)
        except UnknownConnector as error:
            raise Refused(404, str(error)) from None
        except AlreadyThere as error:
            raise Refused(409, str(error)) from None
        except BadSettings as error:
            lines = "\n".join(f"{name}: {why}" for name, why in error.problems.items())
            count = len(error.problems)
            text = f"Connector configuration is invalid and contains the following {count} error(s):\n{lines}"
            raise Refused(400, text) from None
        except ConfigError as error:
            raise Refused(400, str(error)) from None

    return answer


def _object(request: Request) -> dict[str, Any]:
    body = request.json()
    if not isinstance(body, dict):
        raise Refused(400, "the request's body is not a JSON object")
    return body


def _location(name: str) -> str:
    from urllib.parse import quote

    return f"/connectors/{quote(name, safe='')}"


def _type(kind: type[Connector]) -> str:
    return "source" if issubclass(kind, SourceConnector) else "sink"


def _is_same_plugin(one: str, other: str) -> bool:
    return one == other or any({one, other} <= {plugin.name, *plugin.aliases} for plugin in BUILT_IN)


def _settings_of(plugin: str) -> list[Setting[Any]]:
    try:
        kind = find(plugin)
    except BadSettings:
        raise Refused(404, f"Unknown plugin {plugin}.") from None
    common = SourceSettings if issubclass(kind, SourceConnector) else SinkSettings
    return [*declared(common).values(), *declared(kind).values()]


def _default(setting: Setting[Any]) -> str | None:
    if setting.required or setting.default is None:
        return None
    if isinstance(setting.default, list):
        return ",".join(setting.default)
    return str(setting.default).lower() if isinstance(setting.default, bool) else str(setting.default)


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


def _metrics(worker: Worker) -> Gauges:
    def tasks() -> Iterator[tuple[dict[str, str], Task]]:
        for name, running in worker.connectors.items():
            for index, task in enumerate(running.tasks):
                yield {"connector": name, "task": str(index)}, task

    def each(read: Callable[[Task], int]) -> Callable[[], Iterator[Sample]]:
        return lambda: (Sample(labels, read(task)) for labels, task in tasks())

    metrics = Gauges()
    for name, text, read in (
        ("records", "Records stored in topics, or in the target.", lambda task: task.records),
        ("skipped_records", "Records skipped because of errors.tolerance.", lambda task: task.skipped),
        ("restarts", "Starts after a failure.", lambda task: task.restarts),
        ("running", "1 while the task runs.", lambda task: int(task.state is State.RUNNING)),
    ):
        metrics.add(f"moldau_connect_{name}", text, each(read))
    metrics.add(
        "moldau_connect_events",
        "What connectors count themselves.",
        lambda: (Sample({**labels, "event": event}, n) for labels, task in tasks() for event, n in task.counts.items()),
    )
    return metrics
