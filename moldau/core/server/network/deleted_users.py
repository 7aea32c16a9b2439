"""Decides which connections to close when a user's last SCRAM credential is deleted.

Connections that logged in with the user's password or delegation tokens are closed. Connections that may come from
another node stay open, with a warning in the log.
"""

from __future__ import annotations

import logging

from moldau.core.config.sasl_config import SCRAM
from moldau.core.metadata.image.metadata_image import MetadataImage
from moldau.core.metadata.security import scram
from moldau.core.server.authorization.access_check import java_host
from moldau.core.server.dispatch.context import RequestContext
from moldau.security.acl import CLUSTER_NAME, AclOperation, AclResourceType

log = logging.getLogger("moldau.server")


def deleted_principals(image: MetadataImage, before: MetadataImage) -> frozenset[str]:
    """Return the principals whose last SCRAM credential was deleted between `before` and `image`."""
    if image.kept is before.kept:
        return frozenset()
    names = {str(key[1]) for key in before.kept.keys() - image.kept.keys() if key[0] == scram.KIND}
    return frozenset(f"User:{name}" for name in names if not scram.exists(image, name))


def must_close(ctx: RequestContext, deleted: frozenset[str]) -> bool:
    """Return whether to close a connection because it used a deleted user's password or token.

    Another node's connection stays open: it could not log in again, and the cluster would stop replicating.
    """
    authentication = ctx.authentication
    if ctx.principal not in deleted or authentication is None or authentication.dialogue.mechanism not in SCRAM:
        return False
    if authentication.by_token or not _may_be_a_node(ctx):
        return True
    log.warning(
        "%s was deleted, but its connection from %s stays open because it may come from a node. If a node logs in as "
        "this user, create the user again so that the node can reconnect",
        ctx.principal,
        ctx.client_host,
    )
    return False


def _may_be_a_node(ctx: RequestContext) -> bool:
    """Return whether the connection could come from another node of the cluster.

    The connection must be on a listener used between nodes. In addition, its user must have CLUSTER_ACTION, or be this
    node's own login user.
    """
    logins = ctx.services.logins
    authorizer = ctx.services.authorizer
    node_principal = None if logins is None else logins.node_principals.get(ctx.listener_name)
    if node_principal is None or (len(ctx.image.brokers) < 2 and not ctx.on_controller_listener):
        return False
    return ctx.principal == node_principal or (
        authorizer is not None
        and authorizer.allows(
            ctx.principal,
            java_host(ctx.client_host),
            AclOperation.CLUSTER_ACTION,
            AclResourceType.CLUSTER,
            CLUSTER_NAME,
        )
    )
