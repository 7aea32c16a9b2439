"""The console has these pages. Their data can be a few seconds old, and each page shows its age.

- **Pipeline map** draws connectors, topics, stream programs, projections and consumer groups as a live graph.
- **Overview** shows problems with their fixes, consumer lag, and the busiest topics.
- **Topics** shows records, partitions, consumers and settings. You can create and delete topics, produce and delete
  records, add partitions, and change settings.
- **SQL** queries topics, event stores and the tables of programs, and draws time series.
- **Consumer groups** shows members, offsets, and a day of lag in records and in time. You can reset offsets with a
  preview, and delete offsets and groups. Share groups also show their records in flight, redeliveries and dead
  letters, which you can retry.
- **Connectors** shows tasks, errors, offsets and settings. You can create, edit, pause, stop, restart and delete
  connectors, and reset their offsets. A connector with a failed task is shown as failed.
- **Programs** shows stream programs and projections.
- **Event stores** shows streams, subscriptions and parked events.
- **Schemas** shows versions, their differences, and references. You can check, register and delete schemas, and set
  compatibility levels.
- **Brokers** shows disks, controllers, settings and the balancer. You can change dynamic settings and reassign
  partitions.
- **Tenants** and **Limits** show the usage, limits and shared topics of tenants.
- **Users**, **ACLs** and **Quotas** show who may do what, and which ACL allows it. You can change all three.
- **Audit log** shows logins, denials and changes, from the topic that `moldau.audit.topic` names.
"""

from __future__ import annotations

from moldau.console.page import ConsolePage
from moldau.console.pages import (
    balancer,
    brokers,
    connectors,
    group,
    groups,
    overview,
    pipeline_map,
    programs,
    reassignment,
    schemas,
    sql,
)
from moldau.console.pages.access import acls, audit, quotas, tenants, users
from moldau.console.pages.events import stores, streams, subscriptions
from moldau.console.pages.topics import (
    bulk_delete,
    consumers,
    listing,
    messages,
    produce,
    record,
    topic,
    topic_schemas,
    topic_settings,
    trim,
)

PAGES: tuple[ConsolePage, ...] = (
    pipeline_map.PAGE,
    overview.PAGE,
    listing.PAGE,
    topic.PAGE,
    messages.PAGE,
    record.PAGE,
    produce.PAGE,
    topic_schemas.PAGE,
    consumers.PAGE,
    topic_settings.PAGE,
    trim.PAGE,
    bulk_delete.PAGE,
    sql.PAGE,
    groups.PAGE,
    group.PAGE,
    connectors.PAGE,
    programs.PAGE,
    stores.PAGE,
    streams.PAGE,
    subscriptions.PAGE,
    schemas.PAGE,
    brokers.PAGE,
    reassignment.PAGE,
    balancer.PAGE,
    tenants.PAGE,
    tenants.OWN_PAGE,
    users.PAGE,
    acls.PAGE,
    quotas.PAGE,
    audit.PAGE,
)
