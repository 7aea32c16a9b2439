"""Compares the declared state with the cluster's current state, and plans the changes. It does no I/O."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from decimal import Decimal, InvalidOperation
from typing import NamedTuple

from moldau.client.admin.tenant_limits import UNLIMITED
from moldau.client.connector_secrets import hide_value, restore_secrets
from moldau.client.declarative.items import (
    CONNECTOR,
    GROUP_SETTING,
    HIDDEN,
    KINDS,
    SETTING,
    SHARE,
    TENANT,
    TENANT_SETTING,
    TOPIC,
    USER,
    ItemKey,
    ItemValue,
    MirrorItem,
    PasswordSource,
    TenantState,
    TopicSize,
)
from moldau.client.declarative.mirror_plan import conflict_notes, held_by_mirrors
from moldau.client.declarative.tenant_plan_limits import limit_problems
from moldau.client.groups.group_configs import DEAD_LETTER_TOPIC
from moldau.client.mirrors.mirror_admin import SERVERS
from moldau.core.protocol.mirrors import PROMOTED, STOPPING
from moldau.security.tenants.tenant import NAME_SEPARATOR, USER_SEPARATOR

CREATE = "+"
CHANGE = "~"
DELETE = "-"

# Some kinds of item belong to a parent, as a setting belongs to its topic. Such an item is deleted with its parent. Its
# entry in the ledger (the list of items that earlier runs created) contains the parent's id.
PARENTS = {SETTING: TOPIC, TENANT_SETTING: TENANT, SHARE: TENANT}
_TIERING = "remote.storage.enable"
_EVERYTHING = " with all its topics, groups, users and ACLs, whoever created them"


class PlannedChange(NamedTuple):
    """One change to one item. `sign` is CREATE, CHANGE or DELETE, and `text` is the line that the user sees."""

    sign: str
    key: ItemKey
    value: ItemValue
    text: str


class ApplyPlan(NamedTuple):
    """The changes that bring a cluster to its declared state.

    `problems` says why the plan cannot be applied. `skipped` describes differences that the plan leaves unchanged.
    `notes` explains how mirrors affect the plan.
    """

    changes: list[PlannedChange]
    problems: list[str]
    skipped: list[str]
    notes: Sequence[str] = ()


def plan(
    wanted: Mapping[ItemKey, ItemValue],
    current: Mapping[ItemKey, ItemValue],
    made: Collection[ItemKey],
    *,
    new_passwords: bool = False,
) -> ApplyPlan:
    """Plan the changes that turn the `current` items into the `wanted` items.

    `made` has the items that earlier runs created. They are deleted if they are no longer wanted, so an empty `made`
    disables pruning.
    """
    changes: list[PlannedChange] = []
    problems: list[str] = []
    skipped = _replica_changes(wanted, current)
    for key, value in wanted.items():
        if key.kind == SETTING and key in skipped:
            continue
        if key.kind == TENANT_SETTING and value == UNLIMITED:
            text = f"{key} (was {current.get(key)})"
            change = PlannedChange(DELETE, key, None, text) if key in current else None
            problem = ""
        elif key not in current:
            change, problem = _created(key, value)
        elif key.kind == SHARE and key in made and value != current[key]:
            # Delete and recreate the shared topic's alias, because an alias cannot be pointed at another topic.
            changes.append(PlannedChange(DELETE, key, None, f"{key} (was {current[key]})"))
            change, problem = _created(key, value)
        else:
            change, problem = _changed(key, value, current[key], new_passwords=new_passwords)
        changes += [change] if change else []
        problems += [problem] if problem else []
    for key in made:
        parent = ItemKey(PARENTS.get(key.kind, ""), key.name)
        gone_with_parent = parent in made and parent not in wanted
        if key in current and key not in wanted and not gone_with_parent:
            changes.append(PlannedChange(DELETE, key, None, f"{key}{_EVERYTHING if key.kind == TENANT else ''}"))
    held = held_by_mirrors(wanted, current, made)
    notes = [
        f"{change.key} stays as it is until mirror {held[change.key]} is promoted"
        for change in changes
        if change.key in held
    ]
    changes = [_with_loss(change, current) for change in changes if change.key not in held]
    pruned = {change.key for change in changes if change.sign == DELETE}
    problems += _tenant_problems(wanted, current, pruned)
    problems += [
        f"{key} refers to the topic {topic}, but that topic would be pruned: remove both or neither"
        for key, value in wanted.items()
        for topic in dead_letter_topics(key, value)
        if ItemKey(TOPIC, topic) in pruned
    ]
    problems += limit_problems(
        {change.key: change.value for change in changes if change.sign != DELETE}, current, pruned
    )
    changes.sort(key=lambda change: (change.sign == DELETE, KINDS.index(change.key.kind), change.key))
    return ApplyPlan(changes, problems, list(skipped.values()), (*notes, *conflict_notes(wanted, current)))


def dead_letter_topics(key: ItemKey, value: ItemValue) -> list[str]:
    """If the item sets a group's dead-letter topic, return the full names that this topic may have.

    A tenant's group names its topic without the tenant's prefix, so the prefixed name is a candidate too.
    """
    if key.kind != GROUP_SETTING or key.part != DEAD_LETTER_TOPIC or not value:
        return []
    owner, separator, _ = key.name.partition(NAME_SEPARATOR)
    return [str(value), f"{owner}{separator}{value}"] if separator else [str(value)]


def _replica_changes(wanted: Mapping[ItemKey, ItemValue], current: Mapping[ItemKey, ItemValue]) -> dict[ItemKey, str]:
    """Return a message for each item that is skipped because a topic's replication factor differs.

    Only `moldau reassign` changes the replication factor. A declared `min.insync.replicas` that exceeds the current
    number of replicas is skipped too.
    """
    skipped = {}
    for key, size in wanted.items():
        actual = current.get(key)
        name = key.name
        if not (isinstance(size, TopicSize) and isinstance(actual, TopicSize)) or size.replicas in (
            None,
            actual.replicas,
        ):
            continue
        skipped[key] = (
            f"topic {name} has {actual.replicas} replicas, but {size.replicas} are declared. To change that, run "
            f"`moldau reassign plan --topic {name} --replication-factor {size.replicas} --save plan.json`, then "
            "`moldau reassign apply plan.json`"
        )
        minimum = ItemKey(SETTING, name, "min.insync.replicas")
        text = str(wanted.get(minimum, "")).strip()
        if text.isdecimal() and int(text) > (actual.replicas or 0) and text != current.get(minimum):
            skipped[minimum] = f"{minimum} = {text} needs the new replicas: apply again when they are in sync"
    return skipped


def _tenant_problems(
    wanted: Mapping[ItemKey, ItemValue], current: Mapping[ItemKey, ItemValue], pruned: Collection[ItemKey]
) -> list[str]:
    """Return the plan's errors that concern tenants.

    A shared topic and the tenant that reads it must both exist. A tenant that will be pruned must have no declared
    topics, group configs or users.
    """
    problems: list[str] = []
    doomed = {key.name for key in pruned if key.kind == TENANT}
    for key, value in wanted.items():
        problems += [
            f"{key} needs the {needed}: declare it, or remove the share"
            for needed in ((ItemKey(TENANT, key.name), ItemKey(TOPIC, str(value))) if key.kind == SHARE else ())
            if needed not in wanted and (needed not in current or needed in pruned)
        ]
        owner, separator, _ = key.name.partition(USER_SEPARATOR if key.kind == USER else NAME_SEPARATOR)
        if key.kind in (TOPIC, GROUP_SETTING, USER) and separator and owner in doomed:
            problems.append(f"{key} is declared, but its tenant {owner} would be pruned: remove both or neither")
    return problems


def _created(key: ItemKey, value: ItemValue) -> tuple[PlannedChange | None, str]:
    """Plan the creation of an item. Return (change, ""), or (None, the reason why it cannot be created)."""
    text = str(key)
    if isinstance(value, TopicSize):
        words = zip(value, ("partition", "replica"), strict=True)
        counts = [f"{number} {word}{'s' if number > 1 else ''}" for number, word in words if number]
        text += f" ({', '.join(counts)})" if counts else ""
    elif isinstance(value, PasswordSource):
        if not value.known:
            return None, f"{key} does not exist and has no password source: add password: {{file: ...}}"
        text += f" (its password goes to {value.made})" if value.made else ""
    elif isinstance(value, MirrorItem):
        text += f" (from {value.settings[SERVERS]})"
    elif isinstance(value, Mapping):
        hidden = [name for name, setting in value.items() if HIDDEN in setting]
        if hidden:
            return None, f"{key} does not exist yet; replace {HIDDEN} in {hidden[0]} with ${{file:...}} or ${{env:...}}"
    elif value is not None and key.kind != TENANT:
        text += f" = {_shown(value)}"
    return PlannedChange(CREATE, key, value, text), ""


def _changed(
    key: ItemKey, value: ItemValue, actual: ItemValue, *, new_passwords: bool
) -> tuple[PlannedChange | None, str]:
    """Compare an item's declared value with its actual value. Return (change or None, problem or "")."""
    if isinstance(value, TopicSize) and isinstance(actual, TopicSize):
        return _resized(key, value, actual)
    if isinstance(value, MirrorItem) and isinstance(actual, MirrorItem):
        needs_login = new_passwords or value.settings[SERVERS] != actual.settings.get(SERVERS)
        return _changed_mirror(key, value if needs_login else MirrorItem(value.settings), actual)
    if isinstance(actual, TenantState):
        return (
            None,
            f"{key} is being deleted: run `moldau tenant delete {key.name}` to finish" if actual.deleting else "",
        )
    if key.kind == SHARE and value != actual:
        return None, (
            f"{key} is {actual}, not {value}: if `moldau apply` created this share, add --prune to replace it. "
            "Otherwise run `moldau tenant unshare` first, or use another name"
        )
    if key.kind == USER:
        known = isinstance(value, PasswordSource) and value.known
        return (PlannedChange(CHANGE, key, value, f"{key}: the password") if new_passwords and known else None), ""
    if key.kind == CONNECTOR and isinstance(value, Mapping) and isinstance(actual, Mapping):
        return _reconfigured(key, value, actual)
    if value == actual or (
        key.kind in (SETTING, GROUP_SETTING) and _normalized(str(value)) == _normalized(str(actual))
    ):
        return None, ""
    return PlannedChange(CHANGE, key, value, f"{key} = {_shown(value)} (was {_shown(actual)})"), ""


def _changed_mirror(key: ItemKey, value: MirrorItem, actual: MirrorItem) -> tuple[PlannedChange | None, str]:
    """Plan a change of a mirror that is still copying. Return (change or None, problem or "")."""
    if actual.state in (STOPPING, PROMOTED):
        return None, ""
    before, after = actual.settings, value.settings
    if before.get("tenant", "") != after.get("tenant", ""):
        return None, f"the tenant of {key} cannot be changed: declare another mirror instead"
    names = [name for name in {**before, **after} if before.get(name) != after.get(name)]
    parts = [_setting(name, before.get(name), after.get(name)) for name in names]
    parts += ["the login"] if value.login_file else []
    return (PlannedChange(CHANGE, key, value, f"{key}: {'; '.join(parts)}") if parts else None), ""


def _with_loss(change: PlannedChange, current: Mapping[ItemKey, ItemValue]) -> PlannedChange:
    """Return the change, with a warning added if it disables tiered storage and so deletes remote records."""
    key = change.key
    is_tiering = (key.kind, key.part) == (SETTING, _TIERING) and _normalized(str(current.get(key))) == ["true"]
    return change._replace(text=f"{change.text}; the remote records are deleted") if is_tiering else change


def _normalized(text: str) -> list[str | Decimal]:
    """Normalize a config, as brokers do: `compact, delete` and `compact,delete`, `0.50` and `0.5` are equal."""
    values: list[str | Decimal] = []
    for part in text.split(","):
        word = part.strip()
        try:
            values.append(Decimal(word))
        except InvalidOperation:
            values.append(word.lower() if word.lower() in ("true", "false") else word)
    return values


def _resized(key: ItemKey, value: TopicSize, actual: TopicSize) -> tuple[PlannedChange | None, str]:
    """Plan a change of a topic's partition count. Return (change or None, problem or "")."""
    name = key.name
    if value.partitions is None or value.partitions == actual.partitions:
        return None, ""
    if actual.partitions is not None and value.partitions < actual.partitions:
        return None, (
            f"topic {name} has {actual.partitions} partitions, but {value.partitions} are declared: partitions "
            f"cannot be removed. Declare {actual.partitions}, or copy the records to a new topic"
        )
    text = f"{key}: {value.partitions} partitions (was {actual.partitions}); keys go to other partitions from now on"
    return PlannedChange(CHANGE, key, value, text), ""


def _reconfigured(
    key: ItemKey, value: Mapping[str, str], actual: Mapping[str, str]
) -> tuple[PlannedChange | None, str]:
    """Plan a change of a connector's config. Return (change or None, problem or "").

    A secret that the file gives as `[hidden]` keeps its current value. Apache Kafka Connect reports the real secret,
    which is copied into the new config. Moldau's worker reports only `[hidden]`, and fills in the secret when it
    receives that placeholder.
    """
    kept = {name: actual[name] for name, text in value.items() if text == HIDDEN and name in actual}
    settings, problems = restore_secrets({**value, **kept}, actual)
    if problems:
        return None, "; ".join(f"{key}: {name}: {why}" for name, why in problems.items())
    names = [name for name in {**actual, **settings} if actual.get(name) != settings.get(name)]
    summary = "; ".join(_setting(name, actual.get(name), settings.get(name)) for name in names)
    return (PlannedChange(CHANGE, key, settings, f"{key}: {summary}") if names else None), ""


def _setting(name: str, before: str | None, after: str | None) -> str:
    """Describe the change of one setting of a connector or mirror without revealing a secret."""
    if after is None:
        return f"{name} is removed"
    before = before and hide_value(name, before)
    after = hide_value(name, after)
    if HIDDEN in (before, after) or before == after:
        return f"{name} changes"
    return f"{name} = {after}" + (f" (was {before})" if before is not None else "")


def _shown(value: ItemValue) -> str:
    """Format an item's value for one line of the plan."""
    if isinstance(value, float):
        return f"{value:g}" if value < 1e6 else f"{value:.0f}"
    return str(value).replace("\n", "; ")
