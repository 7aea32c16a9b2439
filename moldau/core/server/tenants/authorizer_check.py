"""Requires an authorizer in a cluster with tenants. A node without one would serve the tenants' data to anyone.

The controller rejects such a node's registration. The node must also check itself, for two reasons: a voter takes part
in the quorum without registering, and a single node is its own controller.
"""

from __future__ import annotations

from moldau.core.base.errors import some_of
from moldau.core.config.broker_config import STANDARD_AUTHORIZER, BrokerConfig
from moldau.core.metadata.image.metadata_image import MetadataImage


def missing_authorizer(config: BrokerConfig, image: MetadataImage) -> str:
    """Return an error message if the cluster has tenants but this node has no authorizer, or else ""."""
    if config.authorizer_class_name or not image.tenants:
        return ""
    return (
        f"the cluster has tenants ({some_of(sorted(image.tenants))}), but this node has no authorizer: set "
        f"authorizer.class.name={STANDARD_AUTHORIZER}, and super.users as on the other nodes"
    )
