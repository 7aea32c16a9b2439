"""Reads a source's tenants and copies its ACLs, as steps of the active controller's job."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from functools import partial
from typing import NamedTuple

from moldau.core.base.batching import batched
from moldau.core.base.errors import ErrorCode, some_of
from moldau.core.config.broker_config import BrokerConfig
from moldau.core.metadata.controller.quorum_controller import QuorumController
from moldau.core.metadata.decision import MetadataRecord
from moldau.core.metadata.image.metadata_image import MetadataImage
from moldau.core.metadata.mirrors.acl_sync import AclSync, copied_acl_id
from moldau.core.metadata.tenants.metadata_caps import exceeded_cap
from moldau.core.net.node_client import RequestFailure
from moldau.core.protocol.messages.api_versions import ApiVersionsRequest
from moldau.core.protocol.messages.describe_acls import DescribeAclsRequest
from moldau.core.protocol.messages.describe_configs import DescribeConfigsRequest, DescribeConfigsResource
from moldau.core.protocol.messages.list_config_resources import ListConfigResourcesRequest
from moldau.core.protocol.messages.metadata import MetadataResponse
from moldau.core.protocol.mirror_problems import code_of_error
from moldau.core.protocol.mirrors import ALL_TOPICS, MirrorConfig, MirrorProblem
from moldau.core.services.mirror.source import MirrorSource, error_name
from moldau.core.services.mirror.source_configs import HIDING_ERRORS
from moldau.core.services.mirror.source_groups import SourceGroups, request_batches
from moldau.core.services.mirror.sync_job import Steps, SyncFailed
from moldau.security.acl import AclBinding, AclFilter
from moldau.security.tenants.settings import ID, SCHEMAS_ID, TENANT_RESOURCE, TENANT_VERSION, shares_in
from moldau.security.tenants.tenant import NAME_SEPARATOR, Tenant

ACLS_PER_BATCH = 1000
_ADVICE = "allow the mirror's login to describe the source cluster, or set sync.acls=false"


class SourceTenants(NamedTuple):
    """The tenants of a mirror's source cluster. The field `shares` holds their shared topics, by tenant and alias."""

    shares: dict[str, dict[str, str]]
    are_hidden: bool = False  # the source has tenants, but the login may not list them
    schemas_ids: Mapping[str, str] = {}  # the id under which the source's registry stores each tenant's schemas

    def is_missing(self, image: MetadataImage, name: str) -> bool:
        """Return whether the source may have a tenant with this name, although this cluster has none."""
        return name not in image.tenants and (self.are_hidden or name in self.shares)

    def unrelated(self, image: MetadataImage, config: MirrorConfig) -> dict[str, Tenant]:
        """Return the local tenants that the mirror's source does not have.

        The result is empty if the source's tenants are unknown. It is also empty if the mirror writes into one tenant,
        because the copied names then cannot collide with other tenants.
        """
        if self.are_hidden or config.tenant:
            return {}
        return {name: tenant for name, tenant in image.tenants.items() if name not in self.shares}

    def lacks_owner(self, image: MetadataImage, topic: str) -> bool:
        """Return whether a topic of the source may belong to a tenant that does not exist here."""
        name, separator, _ = topic.partition(NAME_SEPARATOR)
        return bool(separator) and self.is_missing(image, name)

    def notes(self, image: MetadataImage) -> list[MirrorProblem]:
        """Return a note if tenants or their shared topics may be missing here."""
        if self.are_hidden:
            text = "cannot list the source's tenants; the mirror's login needs describe-configs on the source cluster"
            return [MirrorProblem(text, is_note=True)]
        local = image.tenants
        names = [name for name, shares in self.shares.items() if name not in local or local[name].shares != shares]
        text = f"these tenants are missing here, or have other shared topics; run `moldau apply`: {some_of(names)}"
        return [MirrorProblem(text, is_note=True)] if names else []


def read_tenants(source: MirrorSource, cluster_id: str) -> Steps[SourceTenants]:
    """Return the source's tenants. There are none if the mirror reads from one tenant or writes into one tenant."""
    versions = yield from source.ask_any(ApiVersionsRequest("moldau", "mirror"))
    if source.config.tenant or all(feature.name != TENANT_VERSION for feature in versions.finalized_features):
        return SourceTenants({})
    listing = yield from source.ask_any(ListConfigResourcesRequest([TENANT_RESOURCE]))
    resources = [DescribeConfigsResource(TENANT_RESOURCE, row.resource_name, None) for row in listing.config_resources]
    response = yield from source.ask_any(DescribeConfigsRequest(resources))
    shares = {}
    ids = {}
    for result in response.results:
        settings = {row.name: row.value or "" for row in result.configs}
        # Skip the tenant that the mirror is logged in to. For that login, the cluster id is the tenant's id.
        if not result.error_code and settings.get(ID) != cluster_id:
            shares[result.resource_name] = dict(shares_in(settings))
            ids[result.resource_name] = settings.get(SCHEMAS_ID) or settings.get(ID, "")
    return SourceTenants(shares, are_hidden=bool(listing.error_code), schemas_ids=ids)


@dataclass(slots=True)
class AclCopier:
    """Updates the copies of a source's ACLs through `append`."""

    source: MirrorSource
    controller: QuorumController
    node: BrokerConfig
    append: Callable[[list[MetadataRecord]], bool]
    consumed: dict[str, set[str]] = field(default_factory=dict)  # the topics of each group, by their local names

    def run(self, metadata: MetadataResponse, tenants: SourceTenants) -> Steps[list[MirrorProblem]]:
        """Copy the ACLs once, and return the problems and notes."""
        source = self.source
        controller = self.controller
        if source.version(DescribeAclsRequest) < 1:
            return self._without_acls(ErrorCode.UNSUPPORTED_VERSION)
        # Keep asking the same broker, so that a broker with older metadata does not bring back a revoked ACL.
        reachable = source.addresses()
        broker = min(source.brokers, key=lambda id: (source.brokers[id] not in reachable, id), default=-1)
        response = yield source.ask(broker, DescribeAclsRequest(*AclFilter()))
        if isinstance(response, RequestFailure):
            cause = source.explain(source.brokers.get(broker), response)
            return [MirrorProblem(f"cannot read the source's ACLs: {cause}")]
        if response.error_code == ErrorCode.SECURITY_DISABLED:
            return []
        if response.error_code in HIDING_ERRORS:
            return self._without_acls(response.error_code)
        if response.error_code:
            return [MirrorProblem(f"cannot read the source's ACLs ({error_name(response.error_code)}); {_ADVICE}")]
        problems = []
        if response.resources and source.config.tenant and source.config.topics != ALL_TOPICS:
            problems = yield from self._read_groups(metadata)
        acls = []
        for row in response.resources:
            pattern = (row.resource_type, row.resource_name, row.pattern_type)
            acls += [
                AclBinding(*pattern, acl.principal, acl.host, acl.operation, acl.permission_type) for acl in row.acls
            ]
        sync = AclSync(
            image=controller.latest,
            mirror=source.name,
            config=source.config,
            unrelated=tenants.unrelated(controller.latest, source.config),
            consumed=self.consumed,
            source_topics=[topic.name for topic in metadata.topics if topic.name],
        )
        is_missing = partial(tenants.is_missing, controller.latest)
        for records in sync.steps(acls, is_missing, allows_everyone=self.node.allow_everyone_without_acl):
            if reached := exceeded_cap(controller.latest, records, controller.settings.tenant_limits):
                return [MirrorProblem(f"cannot copy new ACLs: {reached.refusal().message}")]
            if not all(self.append(list(batch)) for batch in batched(records, ACLS_PER_BATCH)):
                raise SyncFailed("the controller cannot write the metadata")
        if not self.node.authorizer_class_name:
            text = "this cluster has no authorizer, so every client may read the copies; set authorizer.class.name"
            sync.notes.append(MirrorProblem(text, is_note=True))
        return problems + sync.notes

    def _without_acls(self, error: int) -> list[MirrorProblem]:
        """Report that the source hides its ACLs. That is a problem only if earlier copies now miss revocations."""
        cause = error_name(error)
        stored = self.controller.latest.acls.items()
        if any(id == copied_acl_id(self.source.name, self.source.config, acl) for id, acl in stored):
            return [MirrorProblem(f"cannot read the source's ACLs ({cause}); {_ADVICE}", code=code_of_error(error))]
        text = f"the source hides its ACLs ({cause}), so only this cluster's ACLs protect the copies; {_ADVICE}"
        return [MirrorProblem(text, is_note=True)]

    def _read_groups(self, metadata: MetadataResponse) -> Steps[list[MirrorProblem]]:
        """Find out which topics the source's groups consume. During an outage, earlier results are kept.

        Return the problems, so that no promotion happens while the ACLs of some groups may be missing.
        """
        reader = SourceGroups(self.source, metadata, self.controller.latest)
        for batch in request_batches((yield from reader.list_groups()).values()):
            yield from reader.offsets(batch)
        self.consumed = self.consumed | reader.consumed if reader.problems else reader.consumed
        return reader.problems
