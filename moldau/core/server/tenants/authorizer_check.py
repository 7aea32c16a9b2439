"""Keeps a node without an authorizer out of a cluster with tenants. The node would serve their data to anyone.

The controller rejects such a node's registration. That is not enough in two cases, so the node also checks itself. A
voter takes part in the quorum without registering, and a single node is its own controller.
"""

from __future__ import annotations

from moldau.core.base.errors import some_of
from moldau.core.metadata.image.metadata_image import MetadataImage
from moldau.core.server.config.broker_config import STANDARD_AUTHORIZER, BrokerConfig


def missing_authorizer(config: BrokerConfig, image: MetadataImage) -> str:
    """Return an error message if the cluster has tenants but this node has no authorizer, or else ""."""
    if config.authorizer_class_name or not image.tenants:
        return ""
    return (
        f"the cluster has tenants ({some_of(sorted(image.tenants))}), but this node has no authorizer: set "
        f"authorizer.class.name={STANDARD_AUTHORIZER}, and super.users as on the other nodes"
    )
