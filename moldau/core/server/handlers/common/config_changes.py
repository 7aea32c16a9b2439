"""Validates and applies config changes for AlterConfigs and IncrementalAlterConfigs.

A change to a broker's settings is first validated by that broker. Logger levels are changed locally and are not
persisted. All other changes are committed by the active controller, which may be another node.
"""

from __future__ import annotations

import logging
from collections.abc import Sequence
from typing import Any

from moldau.core.base.errors import ConfigError, ErrorCode, Refusal, code_and_message
from moldau.core.base.pending import Pending
from moldau.core.config import dynamic_config
from moldau.core.config.broker_config import STANDARD_AUTHORIZER, parse_super_users
from moldau.core.config.cluster_config import parse_address
from moldau.core.metadata.configs.config_alteration import (
    AlterConfigOp,
    AlterConfigResult,
    ConfigAlteration,
    request_problems,
)
from moldau.core.metadata.configs.config_records import ineffective_configs
from moldau.core.metadata.image.metadata_image import ResourceType
from moldau.core.metadata.tenants.tenant_alteration import is_creation
from moldau.core.metadata.tenants.tenant_resources import overlap_refusal
from moldau.core.protocol.mirrors import MIRROR_RESOURCE
from moldau.core.server.dispatch.context import RequestContext
from moldau.core.server.dispatch.forwarding import forward_to_controller, is_active_controller
from moldau.core.server.monitoring import log_levels
from moldau.security.tenants.settings import TENANT_RESOURCE
from moldau.security.tenants.tenant import Tenant

log = logging.getLogger("moldau.server")

_PERSISTED = frozenset(
    {
        ResourceType.TOPIC,
        ResourceType.BROKER,
        ResourceType.CLIENT_METRICS,
        ResourceType.GROUP,
        TENANT_RESOURCE,
        MIRROR_RESOURCE,
    }
)


ResourceResult = tuple[int, str | None, int, str]  # error code, message, resource type and name


def alter(
    ctx: RequestContext, request: Any, alterations: Sequence[ConfigAlteration], version: int
) -> Pending[list[ResourceResult]]:
    """Validate config changes and have the controller commit them. The results are in request order."""
    validate_only = request.validate_only
    outcomes: list[AlterConfigResult] = request_problems(alterations)
    left: list[int] = []
    for at, alteration in enumerate(alterations):
        if outcomes[at] is None:
            outcomes[at] = _validate_locally(ctx, alteration, validate_only=validate_only)
            if outcomes[at] is None and alteration.resource_type in _PERSISTED:
                left.append(at)
    answer: Pending[list[ResourceResult]] = Pending()
    wanted = [alterations[at] for at in left]

    def decided(results: list[AlterConfigResult] | Refusal) -> None:
        for index, at in enumerate(left):
            outcomes[at] = results if isinstance(results, Refusal) else results[index]
            if outcomes[at] is None and not validate_only:
                _warn_about_ignored(ctx, alterations[at])
        pairs = zip(alterations, outcomes, strict=True)
        answer.complete([(*code_and_message(outcome), asked.resource_type, asked.name) for asked, outcome in pairs])

    if is_active_controller(ctx) or ctx.on_controller_listener:
        ctx.controller.alter_configs(wanted, ctx.config_view.options, validate_only=validate_only).then(decided)
    elif not left:
        decided([])
    else:
        rest = type(request)([request.resources[at] for at in left], validate_only=validate_only)
        forward_to_controller(ctx, rest, version).then(lambda response: decided(_outcomes(wanted, response)))
    return answer


def _outcomes(wanted: Sequence[ConfigAlteration], response: Any) -> list[AlterConfigResult]:
    """Extract the outcome of each config change from the controller's response, in request order."""
    outcomes: dict[tuple[int, str], AlterConfigResult] = {}
    for result in response.responses:
        refusal = Refusal(ErrorCode(result.error_code), result.error_message) if result.error_code else None
        outcomes[result.resource_type, result.resource_name] = refusal
    missing = Refusal(ErrorCode.UNKNOWN_SERVER_ERROR)
    return [outcomes.get((alteration.resource_type, alteration.name), missing) for alteration in wanted]


def _validate_locally(ctx: RequestContext, alteration: ConfigAlteration, *, validate_only: bool) -> AlterConfigResult:
    """Run the checks of a config change that need this node's settings, and return the error or None.

    Logger levels are also applied here, because they are not stored in the metadata.
    """
    kind = alteration.resource_type
    if kind == ResourceType.BROKER and (ctx.forwarded or ctx.on_controller_listener):
        # A forwarded change was already validated by the broker that it applies to. A change that was sent directly to
        # the controller is not validated, because the affected broker may be down.
        return None
    if kind == ResourceType.BROKER:
        config = ctx.config
        view = ctx.config_view
        problem = dynamic_config.alteration_problem(
            ctx.image, alteration, view.options, config.node_id, config.log_dirs
        )
        return problem or dynamic_config.listener_settings_problem(ctx.image, alteration, view, ctx.services.trial)
    if kind == ResourceType.BROKER_LOGGER and not alteration.whole:
        refusal = dynamic_config.node_problem(alteration.name, ctx.config.node_id, "Unexpected node id. Expected")
        return refusal or log_levels.alter(alteration.changes, validate_only=validate_only)
    if kind == TENANT_RESOURCE:
        return _tenant_problem(ctx, alteration)
    if kind == MIRROR_RESOURCE:
        return _mirror_problem(alteration)
    if kind not in _PERSISTED:
        return Refusal(ErrorCode.INVALID_REQUEST, f"Unknown resource type {kind}")
    return None


def _mirror_problem(alteration: ConfigAlteration) -> AlterConfigResult:
    """Return an error if a change to a mirror sets a malformed address."""
    try:
        for name, _, text in alteration.changes:
            for address in text.split(",") if text and name == "bootstrap.servers" else ():
                parse_address(name, address.strip())
    except ConfigError as error:
        return Refusal(ErrorCode.INVALID_CONFIG, str(error))
    return None


def _tenant_problem(ctx: RequestContext, alteration: ConfigAlteration) -> AlterConfigResult:
    """Check a change to a tenant against this node's own settings, and return the error or None.

    Both the client's broker and the active controller run these checks.
    """
    if ctx.tenant is not None:
        return Refusal(ErrorCode.CLUSTER_AUTHORIZATION_FAILED, "Only the cluster's operators can change tenants.")
    if not is_creation(alteration) or alteration.name in ctx.image.tenants:
        return None
    if not ctx.config.authorizer_class_name:
        text = f"Tenants need an authorizer: set authorizer.class.name={STANDARD_AUTHORIZER} on every node."
        return Refusal(ErrorCode.SECURITY_DISABLED, text)
    tenant = Tenant(name=alteration.name)
    super_users = [user for user in sorted(parse_super_users(ctx.config.super_users)) if tenant.own_principal(user)]
    labels = [f"super user {user}" for user in super_users]
    if not super_users and tenant.own_principal(ctx.principal):
        labels.append(f"your own principal {ctx.principal}")
    return overlap_refusal(tenant.name, labels) if labels else None


def _warn_about_ignored(ctx: RequestContext, alteration: ConfigAlteration) -> None:
    """Warn about settings that are stored but have no effect."""
    if alteration.resource_type == ResourceType.TOPIC:
        named = {
            name: text
            for name, op, text in alteration.changes
            if op in (AlterConfigOp.SET, AlterConfigOp.APPEND) and text is not None
        }
        idle = ineffective_configs(named)
        if idle:
            log.warning("topic %s: accepted but not acted on in this release: %s", alteration.name, ", ".join(idle))
    elif alteration.resource_type == ResourceType.BROKER:
        for sentence in dynamic_config.no_effect_warnings(alteration, ctx.config_view.options):
            log.warning("a dynamic setting was stored, but changes nothing: %s", sentence)
