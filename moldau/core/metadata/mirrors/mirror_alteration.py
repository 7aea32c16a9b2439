"""Creates, changes, promotes and deletes mirrors through IncrementalAlterConfigs.

A promotion turns the read-only copies into ordinary topics. It has two steps, and each raises the leader epochs. After
the first step, the leaders abort open transactions in an epoch that the source has not used. The second step makes the
topics writable, and its jump in the epoch makes all replicas forget the source's producers. Between the steps, the
admin client waits until every partition is sealed. A sealed partition has no open transactions, and its in-sync
replicas have identical logs. A promotion of some topics has the same steps, while the mirror copies the others.
"""

from __future__ import annotations

import re
import shlex
from collections.abc import Callable, Mapping

from moldau.core.base.errors import ConfigError, ErrorCode, Refusal, invalid_request, some_of
from moldau.core.base.options import parse
from moldau.core.metadata.configs.config_alteration import AlterConfigOp, ConfigAlteration, apply_alteration
from moldau.core.metadata.configs.config_records import CONDITION, change_records, topic_options
from moldau.core.metadata.decision import MetadataRecord
from moldau.core.metadata.image.metadata_image import MetadataImage, ResourceType
from moldau.core.metadata.mirrors.mirrored_tenants import topics_awaiting_tenants
from moldau.core.metadata.mirrors.mirrored_topics import outdated_brokers, topics_of
from moldau.core.metadata.partitions.new_history import epoch_records, first_epoch, highest_epoch
from moldau.core.protocol.mirrors import (
    AWAITS_TENANT,
    FORCED_EPOCH,
    LOGIN,
    MIRROR,
    MIRROR_RESOURCE,
    MIRRORING,
    PROMOTE,
    PROMOTED,
    PROMOTED_TOPIC,
    PROMOTING,
    PROTECTS_TENANTS,
    STOPPING,
    SUBJECT_NAMES,
    MirrorConfig,
    matches,
    mirror_config,
)
from moldau.core.protocol.stored.metadata import ConfigRecord

_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,63}")

# Checks the plain login in a mirror's settings, and returns it encrypted. It raises ConfigError if it cannot.
EncryptLogin = Callable[[MetadataImage, MirrorConfig], str]


def unknown_mirror(name: str) -> Refusal:
    return Refusal(ErrorCode.RESOURCE_NOT_FOUND, f"Mirror {name} does not exist.")


def alter_mirror(
    image: MetadataImage,
    alteration: ConfigAlteration,
    wall_ms: int,
    encrypt: EncryptLogin | None = None,
    *,
    protects_tenants: bool = False,
) -> list[MetadataRecord] | Refusal:
    """Return the records that apply a change to one mirror, or an error.

    `protects_tenants` is stored when a mirror is created, so that a later change of the node's setting revokes no ACL.
    """
    name = alteration.name
    before = image.config(MIRROR_RESOURCE, name)
    after = apply_alteration(before, alteration, {})
    if isinstance(after, Refusal):
        return after
    keys = [change.name for change in alteration.changes]
    if alteration.whole or (keys != [SUBJECT_NAMES] and any(key.startswith("status.") for key in keys)):
        return invalid_request("Mirrors are changed with IncrementalAlterConfigs, and their status is read-only.")
    if ("state", AlterConfigOp.SET, MIRRORING) in alteration.changes:
        if refusal := _creation_problem(image, name):
            return refusal
        after["status.created.ms"] = str(wall_ms)
        if protects_tenants:
            after[PROTECTS_TENANTS] = "true"
    elif not before:
        return unknown_mirror(name)
    elif "state" not in after:
        return _delete(image, name)
    finished_pattern = after.pop(PROMOTE, "")
    try:
        config = _validated(image, before, after)
        after.pop(LOGIN, None)
        if config.login and config.state != PROMOTED:
            after[LOGIN] = _login_to_store(image, alteration, config, encrypt)
    except ConfigError as error:
        return Refusal(ErrorCode.INVALID_CONFIG, str(error))
    records = _promotion_step(image, name, after, finished_pattern, wall_ms)
    return records if isinstance(records, Refusal) else records + change_records(MIRROR_RESOURCE, name, before, after)


def _promotion_step(
    image: MetadataImage, name: str, after: dict[str, str], finished_pattern: str, wall_ms: int
) -> list[MetadataRecord] | Refusal:
    """Return the topics' records for the step of a promotion that the settings `after` ask for, and update `after`."""
    old = mirror_config(image.config(MIRROR_RESOURCE, name))
    config = mirror_config(after)
    is_finishing = bool(finished_pattern) and finished_pattern == old.promoting  # a repeated request changes nothing
    if (config.state, config.promoting) == (old.state, old.promoting):
        if finished_pattern and not is_finishing and not old.is_forced:
            after.pop("forced", None)
        if not is_finishing:
            return []
    elif refusal := _transition_problem(image, name, old, config):
        return refusal
    topics = [topic for topic in topics_of(image, name) if matches(config, config.promoting or ".*", topic.name)]
    epoch = first_epoch(highest_epoch(topics), wall_ms)
    records: list[MetadataRecord] = [*epoch_records(topics, epoch)]
    if config.state != PROMOTED and not is_finishing:
        after["status.stop.epoch"] = str(epoch)
        return records
    after |= topics_awaiting_tenants(image, config, topics)
    for topic in topics:
        records.append(ConfigRecord(ResourceType.TOPIC, topic.name, MIRROR, None))
        if config.is_forced:
            records.append(ConfigRecord(ResourceType.TOPIC, topic.name, FORCED_EPOCH, str(config.stop_epoch)))
    if is_finishing:
        after |= {PROMOTED_TOPIC + topic.name: config.promoting for topic in topics}
        for key in (PROMOTING, "forced", "complete.digest", "status.stop.epoch"):
            after.pop(key, None)
    return records


def _transition_problem(image: MetadataImage, name: str, old: MirrorConfig, new: MirrorConfig) -> Refusal | None:
    """Check a change of a mirror's state, or of the topics that it promotes. Return an error, or None."""
    if old.promoting:
        command = f"moldau mirror promote {name} --topics {shlex.quote(old.promoting)}"
        return invalid_request(f"Mirror {name} has an unfinished promotion. Run `{command}` first.")
    if not new.promoting:
        if (old.state, new.state) in ((MIRRORING, STOPPING), (STOPPING, PROMOTED)):
            return None
        return invalid_request(f"Mirror {name} is {old.state}, and cannot change to {new.state}.")
    if (old.state, new.state) != (MIRRORING, MIRRORING):
        return invalid_request(f"Mirror {name} has stopped all its topics, so promote it without --topics.")
    if outdated := outdated_brokers(image):
        text = f"--topics needs Moldau 0.6 or newer on every node. Upgrade broker {some_of(outdated)} first."
        return Refusal(ErrorCode.UNSUPPORTED_VERSION, text)
    return None


def _login_to_store(
    image: MetadataImage, alteration: ConfigAlteration, config: MirrorConfig, encrypt: EncryptLogin | None
) -> str:
    """Return the encrypted login for a mirror's new settings `config`, or raise ConfigError."""
    if any(change.name == LOGIN for change in alteration.changes):
        if encrypt is None:
            raise ConfigError("This controller cannot encrypt a login.")
        return encrypt(image, config)
    # A new address needs a new login. Otherwise, an operator could learn the stored password by pointing the mirror at
    # a server of their own.
    if config.servers != mirror_config(image.config(MIRROR_RESOURCE, alteration.name)).servers:
        raise ConfigError("The stored login is only for the old address. Give the login again with --from-config.")
    return config.login


def _creation_problem(image: MetadataImage, name: str) -> Refusal | None:
    """Check whether a mirror with this name can be created. Return an error, or None."""
    if not _NAME.fullmatch(name):
        return invalid_request("A mirror's name has up to 64 letters, digits, dots, dashes and underscores.")
    if image.config(MIRROR_RESOURCE, name):
        return Refusal(ErrorCode.DUPLICATE_RESOURCE, f"Mirror {name} already exists.")
    if outdated := outdated_brokers(image, level=1):
        text = f"Mirrors need Moldau 0.5 or newer on every node. Upgrade broker {some_of(outdated)} first."
        return Refusal(ErrorCode.UNSUPPORTED_VERSION, text)
    return None


def _validated(image: MetadataImage, before: Mapping[str, str], after: Mapping[str, str]) -> MirrorConfig:
    """Parse a mirror's new settings. Raise ConfigError if they are invalid."""
    config = parse(
        MirrorConfig, {key: text for key, text in after.items() if not key.startswith((AWAITS_TENANT, PROMOTED_TOPIC))}
    )
    if not config.servers:
        raise ConfigError("A mirror needs the bootstrap.servers of its source.")
    if before and config.tenant != mirror_config(before).tenant:
        raise ConfigError("The tenant of a mirror cannot be changed. Create another mirror instead.")
    if not before and config.tenant and config.tenant not in image.tenants:
        raise ConfigError(f"Tenant {config.tenant} does not exist. Create it first.")
    if not before and config.tenant and image.tenants[config.tenant].deleting:
        raise ConfigError(f"Tenant {config.tenant} is being deleted. Choose another tenant.")
    for key in config.local_configs:
        if key not in topic_options() or key in (CONDITION, FORCED_EPOCH):
            raise ConfigError(f"topic.configs.local: {key} is not a topic setting that may differ from the source.")
    for pattern in (config.topics, config.excluded_topics, config.transient_topics, config.subjects, config.promoting):
        try:
            re.compile(pattern)
        except (re.error, OverflowError, RecursionError) as error:
            raise ConfigError(f"{pattern} is not a regular expression: {error}") from None
    return config


def _delete(image: MetadataImage, name: str) -> list[MetadataRecord] | Refusal:
    """Return the records that delete a mirror. Return an error if the mirror still writes topics."""
    if topics := sorted(topic.name for topic in topics_of(image, name)):
        text = f"Mirror {name} still has read-only topics: {some_of(topics)}. Promote it first."
        return Refusal(ErrorCode.POLICY_VIOLATION, text)
    return change_records(MIRROR_RESOURCE, name, image.config(MIRROR_RESOURCE, name), {})
