"""Samples the pipeline graph with a login's own permissions, and hides what the user may not see."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from functools import partial
from typing import NamedTuple

from msgspec import structs

from moldau.client.connect_rest import connector_topics
from moldau.client.groups.group_admin import all_groups
from moldau.client.model import is_authorized
from moldau.client.net.http_client import parse_base_url
from moldau.client.pipeline.builder import PipelineSample
from moldau.client.pipeline.health_file import read_health
from moldau.client.pipeline.model import NodeKind, PipelineError, PipelineGraph, PipelineNode
from moldau.client.pipeline.monitor import PipelineMonitor, empty_sample
from moldau.client.pipeline.parts import PartAddress
from moldau.client.pipeline.program_ranges import advertised_programs
from moldau.client.pipeline.reports import NEEDS_DESCRIBE_CONFIGS, without_message
from moldau.console.auth.cache import CachedValue, RefreshingCache
from moldau.console.auth.sessions import ClusterLogin
from moldau.console.page import PROBLEMS, PageContext
from moldau.console.services import visible_connectors
from moldau.console.site import Site
from moldau.security.acl import AclOperation

KEY = "pipeline"
FRESH_S = 1.0
STALE_S = 8.0

_MASKED = "The message is hidden: it may quote a record that has masked fields."
_LOCAL = "The message is hidden, because it may quote any record. `moldau status` shows it."


class PipelineView(NamedTuple):
    """A pipeline graph, and the sample that it was built from."""

    graph: PipelineGraph
    sample: PipelineSample


def pipeline_view(context: PageContext) -> CachedValue[PipelineView]:
    """Return the user's pipeline with its age. Raise if the cluster has never responded.

    Rates appear only from the second sample on.
    """
    return login_pipeline(context.site, context.login)


def login_pipeline(site: Site, login: ClusterLogin) -> CachedValue[PipelineView]:
    """Return the pipeline graph that is visible to a login. Take a new sample if the cached graph is old."""
    if KEY not in login.store:
        login.store.setdefault(KEY, _LoginPipeline(site, login))
    pipeline: _LoginPipeline = login.store[KEY]
    return pipeline.cache.get(KEY, pipeline.load)


class _LoginPipeline:
    """Samples and caches the pipeline for one login. The cache runs one `load` at a time."""

    def __init__(self, site: Site, login: ClusterLogin) -> None:
        options = site.options_of(login)
        self._login = login
        self._options = options
        self._masks = partial(site.masks.resolver, login.connection)
        self._is_in_platform = login.tenant == options.own_tenant and len(site.targets) == 1
        self._monitor = PipelineMonitor(
            login.connection,
            options.connect,
            options.programs,
            options.projections,
            health_timeout_ms=options.health_timeout_ms,
            # A failed process's report is found by its port alone, and another tenant's host may use the same port.
            status_dir=None if login.tenant == options.own_tenant else "",
            in_tenant=bool(login.tenant),
        )
        self.cache = RefreshingCache(site.executor, fresh_s=FRESH_S, stale_s=STALE_S)

    def load(self) -> PipelineView:
        """Take a new sample, remove what the user may not see, and build the graph."""
        observed = read_health() if self._is_in_platform else {}
        services = [
            replace(node, errors=())
            for node in observed.values()
            if node.kind is NodeKind.SERVICE and (node.name.startswith("services.") or node.problem)
        ]
        if self._options.program_ranges:
            self._monitor.also_poll(self._programs_in_ranges())
        sample = self._monitor.with_parts(replace(empty_sample(), services=services))
        with self._login.brokers() as brokers:
            sample = self._with_safe_errors(_visible(self._monitor.with_cluster(sample, brokers)))
        sample = _without_hidden_topics(sample)
        graph = self._monitor.graph(sample)
        if observed and sample.shows_missing:
            graph = replace(graph, nodes=tuple(self._with_observed(graph, observed, sample)))
        self._login.store[PROBLEMS] = [node for node in graph.nodes if node.problem]
        return PipelineView(graph, sample)

    def _programs_in_ranges(self) -> list[PartAddress]:
        """Return the programs that the user's own groups advertise in the ranges of the user's tenant."""
        options = self._options
        with self._login.brokers() as brokers:
            groups = all_groups(brokers).groups
        configured = (parse_base_url(address.url, "").url for address in options.programs)
        return advertised_programs(groups, options.program_ranges, configured)[: options.range_programs_max]

    def _with_observed(
        self, graph: PipelineGraph, observed: Mapping[str, PipelineNode], sample: PipelineSample
    ) -> Iterator[PipelineNode]:
        """Yield the graph's nodes with their health replaced by the health that `moldau up` has `observed`.

        Groups and services also get their errors from `observed`, because only `moldau up` collects those.
        """
        # These errors may quote a record of any topic. Their messages are therefore shown only if the user may read all
        # topics and no topic is masked.
        topics = [topic for topic in sample.cluster.topics if not topic.internal]
        is_masked = self._masks().touches([topic.name for topic in topics])
        may_read = all("READ" in topic.may for topic in topics) and not is_masked
        may_read &= is_authorized(sample.cluster.operations, AclOperation.DESCRIBE_CONFIGS)
        for node in graph.nodes:
            known = observed.get(node.id, node)
            errors = node.errors
            if node.kind in (NodeKind.GROUP, NodeKind.SERVICE):
                errors = known.errors if may_read else tuple(without_message(error, _LOCAL) for error in known.errors)
            yield replace(node, health=known.health, errors=errors)

    def _with_safe_errors(self, sample: PipelineSample) -> PipelineSample:
        """Return the sample without the error messages that could reveal records to an unauthorized user.

        A message is shown only if the user may read its topics, and those topics have no masking rules.
        """
        readable = {topic.name for topic in sample.cluster.topics if "READ" in topic.may}
        existing = {topic.name for topic in sample.cluster.topics}
        masks = self._masks()

        def safe(
            errors: Sequence[PipelineError], inputs: Sequence[str], joined: Sequence[str] = ()
        ) -> list[PipelineError]:
            shown = []
            for error in errors:
                topics = [*joined, *([error.record.topic] if error.record else inputs)]
                # Check the masking rules of all inputs, because after a join a record may have fields from any of them.
                if error.reason in ("", "broken") and masks.touches([*topics, *inputs]):
                    shown.append(without_message(error, _MASKED))
                elif all(topic in readable or (sample.shows_missing and topic not in existing) for topic in topics):
                    shown.append(error if topics or sample.shows_missing else without_message(error))
                else:
                    shown.append(without_message(error))
            return shown

        connect = sample.connect
        if connect is not None:
            activity = {}
            may_see = is_authorized(sample.cluster.operations, AclOperation.DESCRIBE_CONFIGS)
            for connector in connect.connectors:
                stats = connect.activity[connector.name]
                topics = [*connector_topics(connector.config), *stats.topics]
                hidden = [without_message(error, NEEDS_DESCRIBE_CONFIGS) for error in stats.errors]
                activity[connector.name] = structs.replace(
                    stats, errors=safe(stats.errors, topics) if may_see else hidden
                )
            connect = replace(connect, activity=activity)
        programs = [
            replace(
                part,
                report=structs.replace(report, errors=safe(report.errors, report.source_topics, report.joined_topics)),
            )
            if (report := part.report)
            else part
            for part in sample.programs
        ]
        projections = [
            replace(part, report=structs.replace(view, errors=safe(view.errors, view.topics)))
            if (view := part.report)
            else part
            for part in sample.projections
        ]
        return replace(sample, connect=connect, programs=programs, projections=projections)


def _without_hidden_topics(sample: PipelineSample) -> PipelineSample:
    """Remove hidden topics from the programs' reports. A topic is hidden if the user may not describe it."""
    if sample.shows_missing:
        return sample
    topics = {topic.name for topic in sample.cluster.topics}
    programs = [replace(part, report=part.report and part.report.limited_to(topics)) for part in sample.programs]
    return replace(sample, programs=programs)


def _visible(sample: PipelineSample) -> PipelineSample:
    """Return the sample with only the connectors, programs and projections that the user may see.

    A process without authentication reports everything to everyone, so the cluster's ACLs are applied here.
    """
    cluster = sample.cluster
    connect = sample.connect
    if connect is not None:
        connect = replace(connect, connectors=tuple(visible_connectors(connect.connectors, cluster, sample.groups)))
    if is_authorized(cluster.operations, AclOperation.DESCRIBE):
        return replace(sample, connect=connect)
    topics = {topic.name for topic in cluster.topics}
    return replace(
        sample,
        connect=connect,
        programs=[part for part in sample.programs if (part.report or part).name in sample.groups],
        projections=[part for part in sample.projections if part.report and part.report.topic in topics],
        services=(),
        shows_missing=False,
    )
