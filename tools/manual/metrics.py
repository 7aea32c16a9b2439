"""Lists of metrics and alerts, from the declarations that export them."""

from __future__ import annotations

import re
from collections.abc import Mapping
from types import ModuleType
from typing import Any

import yaml

from moldau.core.base.prometheus import Metric
from tools.manual.docstrings import list_entry
from tools.manual.pages import ROOT

_TEMPLATE_VARIABLE = re.compile(r"\{\{ \$(?:labels\.(\w+)|value).*?\}\}")


def metrics_list(*owners: ModuleType | Mapping[str, Metric]) -> str:
    """Return the list of the metrics that are constants of these modules, or values of these mappings."""
    values = (value for owner in owners for value in (owner if isinstance(owner, Mapping) else vars(owner)).values())
    metrics = (value for value in values if isinstance(value, Metric))
    return "\n".join(list_entry(_series(metric), metric.help, _unusual_kind(metric)) for metric in metrics)


def alerts_list() -> str:
    """Return the list of the rules in deploy/alerts.yml."""
    groups = yaml.safe_load((ROOT / "deploy" / "alerts.yml").read_text(encoding="utf-8"))["groups"]
    return "\n".join(_alert(rule) for group in groups for rule in group["rules"] if "alert" in rule)


def _series(metric: Metric) -> str:
    """Return a metric's name and labels, as in `name{topic,partition}`."""
    return f"{metric.name}{{{','.join(metric.labels)}}}" if metric.labels else metric.name


def _unusual_kind(metric: Metric) -> str:
    """Return a metric's type, or no text if the type follows from the name as the page explains."""
    return "" if metric.kind == ("counter" if metric.name.endswith("_total") else "gauge") else metric.kind


def _alert(rule: Mapping[str, Any]) -> str:
    delay = f"after {rule['for']}" if "for" in rule else ""
    return list_entry(rule["alert"], _message(rule["annotations"]), rule["labels"]["severity"], delay)


def _message(annotations: Mapping[str, str]) -> str:
    template = f"{annotations['summary']}. {annotations['action']}"
    text = _TEMPLATE_VARIABLE.sub(lambda variable: (variable[1] or "n").upper(), template)
    return text[0].upper() + text[1:]
