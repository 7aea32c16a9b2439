"""Serves `/connector-plugins`, which lists this worker's plugins and describes and validates their settings."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from moldau import __version__
from moldau.client.connector_secrets import hide_secrets, hide_value
from moldau.connect.connector import SourceConnector
from moldau.connect.runtime.api.component_plugins import components, find_component
from moldau.connect.runtime.config import SinkSettings, SourceSettings
from moldau.connect.runtime.plugins import find, loadable
from moldau.connect.settings import TYPE_NAMES, BadSettings, Secret, Setting, declared
from moldau.connect.transforms.registry import chain_settings
from moldau.core.base.options import HIDDEN
from moldau.security.acl import AclOperation
from moldau.worker.access import require_cluster
from moldau.worker.rest import RestError, RestRequest


def list_plugins(request: RestRequest) -> list[dict[str, str]]:
    plugins = [
        {
            "class": plugin.name,
            "type": "source" if issubclass(kind, SourceConnector) else "sink",
            "version": kind.version,
        }
        for plugin, kind in loadable()
    ]
    if request.query.get("connectorsOnly", "true").lower() == "false":
        plugins += [{"class": plugin.name, "type": plugin.type, "version": __version__} for plugin in components()]
    return plugins


def plugin_config(request: RestRequest) -> list[dict[str, Any]]:
    plugin = request.path["plugin"]
    if ":" in plugin:  # MODULE:CLASS needs more permission, because importing a module runs its code
        require_cluster(request, AclOperation.ALTER)
    component = find_component(plugin)
    settings = connector_settings(plugin) if component is None else component.settings
    return [_definition(name, setting, index) for index, (name, setting) in enumerate(settings.items())]


def connector_settings(plugin: str) -> Mapping[str, Setting[Any]]:
    """Return the definitions of all settings of a connector class. Raise a 404 error if the class is unknown."""
    try:
        kind = find(plugin)
    except BadSettings:
        raise RestError(404, f"Unknown plugin {plugin}.") from None
    return declared(SourceSettings if issubclass(kind, SourceConnector) else SinkSettings) | declared(kind)


def validation(
    plugin: str, own: Mapping[str, Setting[Any]], given: Mapping[str, str], problems: dict[str, str]
) -> dict[str, Any]:
    """Build the response to a validation request, with each setting's definition, value and errors."""
    settings = {**own, **chain_settings(given)}
    given = hide_secrets(given, [name for name, setting in settings.items() if setting.type is Secret])
    configs: list[dict[str, Any]] = [
        {
            "definition": _definition(name, setting, index),
            "value": _value(name, given.get(name, _default(setting)), problems),
        }
        for index, (name, setting) in enumerate(settings.items())
    ]
    configs += [
        {"definition": None, "value": _value(name, given.get(name), problems)}
        for name in problems.keys() - settings.keys()
    ]
    return {"name": plugin, "error_count": len(problems), "groups": [], "configs": configs}


def _default(setting: Setting[Any]) -> str | None:
    """Return a setting's default as text with secrets hidden, or None if it has no default."""
    if setting.required or setting.default is None:
        return None
    if isinstance(setting.default, list):
        return ",".join(setting.default)
    if isinstance(setting.default, bool):
        return str(setting.default).lower()
    return HIDDEN if setting.type is Secret else hide_value(setting.name, str(setting.default))


def _definition(name: str, setting: Setting[Any], order: int) -> dict[str, Any]:
    return {
        "name": name,
        "type": TYPE_NAMES[setting.type],
        "required": setting.required,
        "default_value": _default(setting),
        "importance": "HIGH" if setting.required else "MEDIUM",
        "documentation": setting.doc,
        "group": None,
        "order_in_group": order,
        "width": "NONE",
        "display_name": name,
        "dependents": [],
    }


def _value(name: str, value: str | None, problems: dict[str, str]) -> dict[str, Any]:
    """Return one setting's value and errors, in the format of a validation response."""
    errors = [problems[name]] if name in problems else []
    return {"name": name, "value": value, "recommended_values": [], "errors": errors, "visible": True}
