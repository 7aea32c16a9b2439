"""A node without an authorizer must not take part in a cluster that has tenants: it would serve them to anybody.

The controller rejects such a node's registration. The node also checks for itself, because the only voter registers
with nobody, and a voter takes part in the quorum without a registration.
"""

from __future__ import annotations

from moldau.core.base.errors import some_of
from moldau.core.metadata.image.metadata_image import MetadataImage
from moldau.core.server.config.broker_config import STANDARD_AUTHORIZER, BrokerConfig


def missing_authorizer(config: BrokerConfig, image: MetadataImage) -> str:
    """Why this node cannot run with this metadata; empty if it can."""
    if config.authorizer_class_name or not image.tenants:
        return ""
    return (
        f"the cluster has tenants ({some_of(sorted(image.tenants))}), but this node has no authorizer: set "
        f"authorizer.class.name={STANDARD_AUTHORIZER}, and super.users as on the other nodes"
    )
