"""Tables of metrics and alerts, from the declarations that export them."""

from __future__ import annotations

import re
from collections.abc import Mapping
from types import ModuleType

import yaml

from moldau.core.base.prometheus import Metric
from tools.manual.docstrings import markdown_table
from tools.manual.pages import ROOT

_TEMPLATE_VARIABLE = re.compile(r"\{\{ \$(?:labels\.(\w+)|value).*?\}\}")


def metrics_table(*owners: ModuleType | Mapping[str, Metric]) -> str:
    """Return the table of the metrics that are constants of these modules, or values of these mappings."""
    values = (value for owner in owners for value in (owner if isinstance(owner, Mapping) else vars(owner)).values())
    rows = (
        (f"`{metric.name}`", ", ".join(f"`{label}`" for label in metric.labels), metric.kind, metric.help)
        for metric in values
        if isinstance(metric, Metric)
    )
    return markdown_table(("Metric", "Labels", "Type", "Meaning"), rows)


def alerts_table() -> str:
    """Return the table of the rules in deploy/alerts.yml."""
    groups = yaml.safe_load((ROOT / "deploy" / "alerts.yml").read_text(encoding="utf-8"))["groups"]
    rows = (
        (f"`{rule['alert']}`", rule["labels"]["severity"], rule.get("for", ""), _message(rule["annotations"]))
        for group in groups
        for rule in group["rules"]
        if "alert" in rule
    )
    return markdown_table(("Alert", "Severity", "After", "Message"), rows)


def _message(annotations: Mapping[str, str]) -> str:
    template = f"{annotations['summary']}. {annotations['action']}"
    text = _TEMPLATE_VARIABLE.sub(lambda variable: (variable[1] or "n").upper(), template)
    return text[0].upper() + text[1:]
