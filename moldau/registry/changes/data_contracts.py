"""Data contracts: the metadata and rule set of a schema version. Rules are stored here and executed by serializers.

A new version takes its metadata and rules from the request. If the request has none, they are inherited from the
previous version. In both cases, they are merged with the defaults and overrides in the subject's config.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from moldau.registry.errors import invalid_rules

# The lists in a rule set, and the modes that their rules may have.
_READS_AND_WRITES = ("WRITE", "READ", "WRITEREAD")
RULES = {
    "migrationRules": ("UPGRADE", "DOWNGRADE", "UPDOWN"),
    "domainRules": _READS_AND_WRITES,
    "encodingRules": _READS_AND_WRITES,
}
RESERVED = "confluent:reserved"  # This metadata property lists the names that no field may have, separated by commas.


def metadata_for(config: Mapping[str, Any], given: Any) -> Any:
    """Merge the config's default metadata, the `given` metadata and the config's overrides, in that order."""
    default = config.get("defaultMetadata")
    override = config.get("overrideMetadata")
    if not default and not override:
        return given
    return _merged(_merged(default or {}, given or {}), override or {})


def rules_for(config: Mapping[str, Any], given: Any) -> Any:
    """Merge the config's default rule set, the `given` rule set and the config's overrides, in that order.

    A later rule replaces an earlier rule with the same name.
    """
    default = config.get("defaultRuleSet")
    override = config.get("overrideRuleSet")
    if not default and not override:
        return given
    sets = [rule_set for rule_set in (default, given, override) if rule_set]
    merged: dict[str, Any] = {name: value for source in sets for name, value in source.items() if name not in RULES}
    for name in RULES:
        rules = {rule.get("name"): rule for source in sets for rule in source.get(name) or ()}
        if rules:
            merged[name] = list(rules.values())
    return merged


def _merged(first: Mapping[str, Any], last: Mapping[str, Any]) -> dict[str, Any]:
    """Merge two metadata objects recursively. Lists are combined, and `last` wins other conflicts."""
    merged = {**first, **last}
    for name in merged:
        earlier = first.get(name)
        later = last.get(name)
        if isinstance(earlier, list) and isinstance(later, list):
            merged[name] = list(dict.fromkeys([*earlier, *later]))
        elif isinstance(earlier, dict) and isinstance(later, dict):
            merged[name] = _merged(earlier, later)
    return merged


def check_rules(rule_set: Any) -> None:
    """Raise RegistryError for rules that no serializer could execute."""
    for kind, modes in RULES.items():
        rules = (rule_set or {}).get(kind) or []
        if not isinstance(rules, list) or not all(isinstance(rule, dict) for rule in rules):
            raise invalid_rules(f"`{kind}` is not a list of rules")
        names = [rule.get("name") for rule in rules]
        for rule, name in zip(rules, names, strict=True):
            if not isinstance(name, str) or not name:
                raise invalid_rules(f"a rule of `{kind}` has no name")
            if names.count(name) > 1:
                raise invalid_rules(f"`{kind}` has two rules with the name '{name}'")
            if not rule.get("type"):
                raise invalid_rules(f"rule '{name}' has no type")
            if rule.get("mode", modes[-1]) not in modes:
                raise invalid_rules(f"rule '{name}' of `{kind}` has mode {rule['mode']}, not {', '.join(modes)}")


def has_rule(rule_set: Any, rule_type: str) -> bool:
    return any(rule.get("type") == rule_type for kind in RULES for rule in (rule_set or {}).get(kind) or ())


def reserved_names(metadata: Any) -> set[str]:
    text = property_of(metadata, RESERVED)
    return {name.strip() for name in str(text or "").split(",") if name.strip()}


def property_of(metadata: Any, name: str) -> Any:
    properties = metadata.get("properties") if isinstance(metadata, dict) else None
    return properties.get(name) if isinstance(properties, dict) else None
