"""Creates, changes, promotes and deletes mirrors through IncrementalAlterConfigs.

A promotion turns the read-only copies into ordinary topics. It has two steps, and each raises the leader epochs. After
the first step, the leaders abort open transactions in an epoch that the source has not used. The second step makes the
topics writable, and its jump in the epoch makes all replicas forget the source's producers. Between the steps, the
admin client waits until every partition is sealed. A sealed partition has no open transactions, and its in-sync
replicas have identical logs.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping

from moldau.core.base.errors import ConfigError, ErrorCode, Refusal, invalid_request, some_of
from moldau.core.base.options import parse
from moldau.core.metadata.configs.config_alteration import AlterConfigOp, ConfigAlteration, apply_alteration
from moldau.core.metadata.configs.config_records import CONDITION, change_records, topic_options
from moldau.core.metadata.decision import MetadataRecord
from moldau.core.metadata.features import MIRROR_VERSION
from moldau.core.metadata.image.metadata_image import MetadataImage, ResourceType
from moldau.core.metadata.mirrors.mirrored_tenants import topics_awaiting_tenants
from moldau.core.metadata.mirrors.mirrored_topics import topics_of
from moldau.core.metadata.partitions.new_history import epoch_records, first_epoch, highest_epoch
from moldau.core.protocol.mirrors import (
    AWAITS_TENANT,
    FORCED_EPOCH,
    LOGIN,
    MIRROR,
    MIRROR_RESOURCE,
    MIRRORING,
    PROMOTED,
    STOPPING,
    MirrorConfig,
    mirror_config,
)
from moldau.core.protocol.stored.metadata import ConfigRecord

_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,63}")

# Checks the plain login in a mirror's settings, and returns it encrypted. It raises ConfigError if it cannot.
EncryptLogin = Callable[[MetadataImage, MirrorConfig], str]


def unknown_mirror(name: str) -> Refusal:
    return Refusal(ErrorCode.RESOURCE_NOT_FOUND, f"Mirror {name} does not exist.")


def alter_mirror(
    image: MetadataImage, alteration: ConfigAlteration, wall_ms: int, encrypt: EncryptLogin | None = None
) -> list[MetadataRecord] | Refusal:
    """Return the records that apply a change to one mirror, or an error."""
    name = alteration.name
    before = image.config(MIRROR_RESOURCE, name)
    after = apply_alteration(before, alteration, {})
    if isinstance(after, Refusal):
        return after
    if alteration.whole or any(change.name.startswith("status.") for change in alteration.changes):
        return invalid_request("Mirrors are changed with IncrementalAlterConfigs, and their status is read-only.")
    if ("state", AlterConfigOp.SET, MIRRORING) in alteration.changes:
        if refusal := _creation_problem(image, name):
            return refusal
        after["status.created.ms"] = str(wall_ms)
    elif not before:
        return unknown_mirror(name)
    elif "state" not in after:
        return _delete(image, name)
    try:
        config = _validated(image, before, after)
        after.pop(LOGIN, None)
        if config.login and config.state != PROMOTED:
            after[LOGIN] = _login_to_store(image, alteration, config, encrypt)
    except ConfigError as error:
        return Refusal(ErrorCode.INVALID_CONFIG, str(error))
    old_state = mirror_config(before).state
    if config.state == old_state:
        return change_records(MIRROR_RESOURCE, name, before, after)
    if (old_state, config.state) not in ((MIRRORING, STOPPING), (STOPPING, PROMOTED)):
        return invalid_request(f"Mirror {name} is {old_state}, and cannot change to {config.state}.")
    topics = topics_of(image, name)
    epoch = first_epoch(highest_epoch(topics), wall_ms)
    records: list[MetadataRecord] = epoch_records(topics, epoch)
    if config.state == STOPPING:
        after["status.stop.epoch"] = str(epoch)
    else:
        after |= topics_awaiting_tenants(image, config, topics)
        changes = [(MIRROR, None), *[(FORCED_EPOCH, str(config.stop_epoch))] * config.is_forced]
        records += [ConfigRecord(ResourceType.TOPIC, topic.name, *change) for topic in topics for change in changes]
    return records + change_records(MIRROR_RESOURCE, name, before, after)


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
    if outdated := [str(id) for id, broker in sorted(image.brokers.items()) if MIRROR_VERSION not in broker.features]:
        text = f"Mirrors need Moldau 0.5 or newer on every node. Upgrade broker {some_of(outdated)} first."
        return Refusal(ErrorCode.UNSUPPORTED_VERSION, text)
    return None


def _validated(image: MetadataImage, before: Mapping[str, str], after: Mapping[str, str]) -> MirrorConfig:
    """Parse a mirror's new settings. Raise ConfigError if they are invalid."""
    config = parse(MirrorConfig, {key: text for key, text in after.items() if not key.startswith(AWAITS_TENANT)})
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
    for pattern in (config.topics, config.excluded_topics, config.transient_topics, config.subjects):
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
